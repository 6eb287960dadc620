#!/usr/bin/env python3
"""Latency as applications see it: on a shared connection, and with a lone client.

    shared.py --server 'one=target/release/quoring --cores 1' --server all=target/release/quoring

Clients:
  shared   one connection with Poisson arrivals; latency counts from the moment a request is due
  many     the same arrivals on 200 connections, each with one request in flight at most
  lone     one client that waits for each reply
  ioredis  that library on one connection, with Poisson arrivals; see shared.cjs
  50x16    a closed loop of any number of clients and any pipeline

The servers of a target run at once, and take turns within each round. Figures are medians of the
rounds. CPU time and device writes are those of all nodes. A ratio divides the row's figure by that
of the first server, of durable Valkey, or of the lone client at the same server.
"""

import argparse
import json
import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from measuring import ANY_CPU, VALKEY, WARM_UP, Section, leader_of, pinned, start_nodes
from page import Figures, Row, table
from servers import Server, await_ready, spawn
from slowed import SlowClocks
from volumes import device_writes, in_memory

ROOT = Path(__file__).resolve().parents[2]
# Workloads of quoring-bench, which shared.cjs knows too.
LOADS = ["set", "get", "mixed", "multi", "script"]
TARGETS = ["server", "leader", "follower"]
KEYS = 10_000
RATE = 10_000
OPEN_LOOPS = {"shared": "-c 1 -P 10000", "many": "-c 200"}
HEADINGS = {"rate": "requests/s", "p50": "p50 µs", "p99": "p99 µs", "cpu": "CPU µs"}


class Load(NamedTuple):
    workload: str
    client: str
    rate: float = RATE
    seconds: float = 1
    cpus: str = ANY_CPU
    # The factor by which the servers' clocks are slow. Rates and latencies are in their time.
    slowdown: int = 1


class Target(NamedTuple):
    """The server that clients connect to, and all nodes of its cluster."""

    server: Server
    nodes: list[Server]


def start_target(section: Section, kind: str, command: list[object]) -> Target:
    def with_directory() -> list[object]:
        return [*command, "--dir", section.new_directory()]

    if kind == "server":
        return alone(await_ready(*spawn(section.stack, with_directory())))
    nodes = start_nodes(section, with_directory)[1]
    leader = nodes.index(leader_of(nodes))
    return Target(nodes[leader if kind == "leader" else leader - 1], nodes)


def alone(server: Server) -> Target:
    return Target(server, [server])


def add_keys(section: Section, targets: dict[str, Target]) -> None:
    for target in targets.values():
        section.bench(f"127.0.0.1:{target.server.port}", f"-w get --keys {KEYS}", ANY_CPU, 0.1)


def run_bench(section: Section, load: Load, port: int) -> Figures:
    if load.client in OPEN_LOOPS:
        flags = f"{OPEN_LOOPS[load.client]} --poisson --rate {load.rate / load.slowdown:f}"
    else:
        flags = "-c {} -P {}".format(*load.client.replace("lone", "1x1").split("x"))
    flags += f" -w {load.workload} --no-load --keys {KEYS} --timeout {10 * load.slowdown}s"
    flags += f" --seed {int.from_bytes(os.urandom(4), 'little')}"
    try:
        found = section.bench(f"127.0.0.1:{port}", flags, load.cpus, load.seconds)["all"]
    except subprocess.CalledProcessError as error:
        raise SystemExit(f"{error}\nStatus 1 means that no reply came in time.") from None
    # Late replies are missing from the achieved rate, but their requests have cost as much.
    rate = load.rate / load.slowdown if load.client in OPEN_LOOPS else found["rate"]
    return {**found, "sent": rate * load.seconds * (1 + WARM_UP)}


def install_ioredis() -> None:
    """Installs the version that the client tests pin, in the same place."""
    script = "source tests/install.sh && install_npm clients-node tests/clients"
    subprocess.run(["bash", "-c", script], cwd=ROOT, check=True)


def run_ioredis(load: Load, port: int) -> Figures:
    words = [*pinned(load.cpus), "node", Path(__file__).with_suffix(".cjs"), port, load.workload]
    words += [KEYS, load.rate / load.slowdown, load.seconds]
    variables = {**os.environ, "NODE_PATH": str(ROOT / "target/tools/clients-node/node_modules")}
    return dict(json.loads(subprocess.check_output(list(map(str, words)), env=variables)))


def measure(section: Section, load: Load, target: Target) -> Figures:
    def totals() -> Figures:
        cpu_us = 1e6 * sum(node.cpu_seconds() for node in target.nodes)
        return {"cpu": cpu_us, "writes": device_writes(section)}

    role, before = target.server.client.run("ROLE")[0], totals()
    if load.client == "ioredis":
        found = run_ioredis(load, target.server.port)
    else:
        found = run_bench(section, load, target.server.port)
    costs = {kind: (total - before[kind]) / found["sent"] for kind, total in totals().items()}
    if found.get("errors") or target.server.client.run("ROLE")[0] != role:
        raise SystemExit(f"{load.workload}, {load.client}: requests failed, or the leader changed")
    latencies = {kind: found[kind] / load.slowdown for kind in ("p50", "p99")}
    return {"rate": found["rate"] * load.slowdown, **latencies, **costs}


def compare(
    section: Section, load: Load, targets: dict[str, Target], rounds: int = 5
) -> dict[str, Figures]:
    """Medians by kind of figure, then by label."""
    by_server = {target.server: target for target in targets.values()}
    servers = {label: target.server for label, target in targets.items()}
    return section.compare(servers, lambda it: measure(section, load, by_server[it]), rounds)


def rows(found: dict[str, Figures], lone: dict[str, Figures] | None) -> Iterator[Row]:
    labels = list(found["rate"])
    bases = dict.fromkeys([labels[0], labels[-1] if VALKEY in labels else labels[0]])
    for label in labels:
        figures = {HEADINGS.get(kind, kind): found[kind][label] for kind in found}
        for base in bases if len(labels) > 1 else ():
            for kind in HEADINGS:
                figures[f"{kind} / {base.split()[0]}"] = found[kind][label] / found[kind][base]
        if lone:
            figures["p50 / lone"] = found["p50"][label] / lone["p50"][label]
        yield Row(label, figures)


def run_target(section: Section, kind: str) -> None:
    options, targets = section.options, {}
    clocks = options.slow and SlowClocks(section.stack, options.slow, options.write_us)
    for label, (program, *flags) in options.server:
        command = [*pinned(options.server_cpus), *(clocks.prefix(program) if clocks else [])]
        targets[label] = start_target(section, kind, [*command, program, *flags])
    if kind == "server" and not (clocks or options.no_valkey):
        targets[VALKEY] = alone(section.start(VALKEY, True, cpus=options.server_cpus))
    add_keys(section, targets)
    if clocks:
        clocks.slow_down()
    settings = options.rate, options.seconds, options.client_cpus, options.slow or 1
    for workload in options.loads:
        lone = None
        for client in sorted(options.clients, key=lambda it: it != "lone"):
            found = compare(section, Load(workload, client, *settings), targets, options.rounds)
            print(table(f"{kind}, {workload}, {client}", list(rows(found, lone)), False))
            print(flush=True)
            lone = found if client == "lone" else lone


def parse_server(text: str) -> tuple[str, list[str]]:
    label, _, command = text.partition("=")
    if not (label.strip() and command.strip()):
        raise argparse.ArgumentTypeError("expected LABEL=PROGRAM [FLAGS]")
    return label, shlex.split(command)


def parse_client(text: str) -> str:
    if not re.fullmatch(r"shared|many|lone|ioredis|\d+x\d+", text):
        raise argparse.ArgumentTypeError("expected shared, many, lone, ioredis, or 50x16")
    return text


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--server", type=parse_server, action="append", required=True, metavar="LABEL=COMMAND")
    add("--programs", type=Path, default=ROOT / "target/release", help="has quoring-bench")
    add("--loads", nargs="+", choices=LOADS, default=LOADS)
    add("--clients", nargs="+", type=parse_client, default=["lone", "shared"])
    add("--targets", nargs="+", choices=TARGETS, default=TARGETS)
    add("--rate", type=float, default=RATE, help="arrivals a second")
    add("--seconds", type=float, default=2, help="real time of one server in a round")
    add("--rounds", type=int, default=5)
    add("--no-valkey", action="store_true", help="Valkey otherwise joins the target `server`")
    add("--volume", choices=["disk", "fast"], default="disk", help="fast: in memory; needs root")
    add("--dir", default="/var/tmp", help="a directory on the disk")
    add("--server-cpus", default=ANY_CPU, metavar="LIST", help="as for taskset")
    add("--client-cpus", default=ANY_CPU, metavar="LIST")
    add("--slow", type=int, metavar="FACTOR", help="slow Quoring's clocks; omits Valkey")
    add("--write-us", type=int, default=300, help="with --slow: the latency of a log write")
    parser.set_defaults(smoke=False)
    options = parser.parse_args()
    if "ioredis" in options.clients:
        install_ioredis()
    with ExitStack() as volume:
        folder = None
        if options.volume == "fast":
            folder = in_memory(Section(options, volume), True).folder
        for kind in options.targets:
            with ExitStack() as stack:
                run_target(Section(options, stack, folder=folder), kind)


if __name__ == "__main__":
    main()
