#!/usr/bin/env python3
"""How long clients wait while a fault lasts, with three nodes and the default election timeout.

Each node has a network namespace, and a router between them drops packets silently. It needs root.
"""

import argparse
import os
import random
import re
import signal
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median

from hits import Client
from regions import Network, host
from servers import TIMEOUT_S, await_reply, spawn

NODES = range(3)
OUTAGE_S = 5


class Cluster:
    def __init__(self, stack: ExitStack, options: argparse.Namespace, cores: int) -> None:
        self.stack, self.network = stack, Network(0)
        folder = stack.enter_context(tempfile.TemporaryDirectory(dir=options.dir))
        members = ",".join(f"{node + 1}={host(node)}:16379" for node in NODES)
        flags = f"--nodes {members} --cluster-token {os.urandom(16).hex()} --protected-mode no"
        flags += f" --cores {cores} --shards 8 --enable-debug-command yes"
        self.lines: list[list[object]] = [
            [options.server, *flags.split(), "--node", node + 1, "--dir", f"{folder}/{node}"]
            for node in NODES
        ]
        self.processes = [self.spawn(node) for node in NODES]

    def spawn(self, node: int) -> tuple[int, int]:
        self.network.enter(node)
        return spawn(self.stack, self.lines[node], host(node))

    def kill(self, node: int) -> None:
        os.kill(self.processes[node][0], signal.SIGKILL)
        os.waitid(os.P_PID, self.processes[node][0], os.WEXITED | os.WNOWAIT)

    def restart(self, node: int) -> None:
        self.processes[node] = self.spawn(node)

    def write(self, node: int) -> Client:
        """Retries on new connections until a write succeeds."""
        self.network.enter(node)
        return await_reply(self.processes[node][1], "SET", "probe", "1")

    def heal(self) -> int:
        """Returns the leader, once all nodes serve and may vote."""
        self.network.cuts = set()
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            clients = [self.write(node) for node in NODES]
            time.sleep(1 + random.random() / 10)
            with suppress(ConnectionError):
                roles = [client.run("ROLE") for client in clients]
                leaders = [node for node in NODES if roles[node][:1] == [b"master"]]
                if len(leaders) == 1:
                    return leaders[0]
        raise SystemExit(f"no node leads after {TIMEOUT_S} s")

    def terms(self, node: int) -> list[int]:
        text = self.write(node).run("INFO", "everything").decode()
        return list(map(int, re.findall(r"quoring_shard\d+:.*term=(\d+)", text)))

    def isolate(self, node: int) -> None:
        self.network.cuts = {pair for it in NODES for pair in ((node, it), (it, node))}

    def write_times(self, node: int, until: float) -> list[float]:
        self.network.enter(node)
        times = []
        while time.monotonic() < until:
            with suppress(OSError, SystemExit):
                if Client(self.processes[node][1], 1).run("SET", "probe", "1"):
                    times.append(time.monotonic())
            time.sleep(0.05)
        return times


def partitions(stack: ExitStack, options: argparse.Namespace) -> str:
    """The link between the followers breaks, and the leader is down for three seconds."""
    cluster, pauses = Cluster(stack, options, 2), []
    for _ in range(options.rounds or 30):
        leader = cluster.heal()
        one, other = (leader + 1) % 3, (leader + 2) % 3
        cluster.network.cuts = {(one, other), (other, one)}
        cluster.kill(leader)
        time.sleep(3)
        cluster.restart(leader)
        began = time.monotonic()
        until = began + OUTAGE_S + 1
        with ThreadPoolExecutor() as pool:
            found = pool.map(cluster.write_times, NODES, [until] * 3)
            times = sorted([began, until, *(it for own in found for it in own)])
        pauses.append(max(b - a for a, b in zip(times, times[1:], strict=False)))
    outages = sum(it >= OUTAGE_S for it in pauses)
    return (
        f"{outages} of {len(pauses)} cases have no write for {OUTAGE_S} s; "
        f"longest pause: median {median(pauses):.2f} s, at most {max(pauses):.2f} s"
    )


def cut_off(stack: ExitStack, options: argparse.Namespace) -> str:
    """Clients with an open connection send a command at various times after the cut."""
    cluster = Cluster(stack, options, 2)
    waits: list[float] = []

    def wait_s(client: Client, command: str, delay_s: float) -> float:
        time.sleep(delay_s)
        began = time.monotonic()
        with suppress(ConnectionError, SystemExit):
            client.run(command, "key")
        return time.monotonic() - began

    cases = [(command, delay_s) for command in ("GET", "INCR") for delay_s in (0, 0.1, 0.5, 2)]
    for _ in range(options.rounds or 3):
        follower = (cluster.heal() + 1) % 3
        clients = [cluster.write(follower) for _ in cases]
        cluster.isolate(follower)
        with ThreadPoolExecutor(len(cases)) as pool:
            waits += pool.map(wait_s, clients, *zip(*cases, strict=True))
    return f"the longest of {len(waits)} waits is {max(waits):.2f} s"


def vanishing(stack: ExitStack, options: argparse.Namespace) -> str:
    """A client of a follower writes just after the leader is lost, and retries at once."""
    cluster = Cluster(stack, options, 2)
    pauses: dict[bool, list[float]] = {False: [], True: []}
    for is_silent in [False, True] * (options.rounds or 15):
        leader = cluster.heal()
        follower = (leader + 1) % 3
        client, began = cluster.write(follower), time.monotonic()
        if is_silent:
            cluster.isolate(leader)
        cluster.kill(leader)
        with suppress(ConnectionError, SystemExit):
            client.run("SET", "probe", "1")
        cluster.write(follower)
        pauses[is_silent].append(time.monotonic() - began)
        cluster.network.cuts = set()
        cluster.restart(leader)
    killed, silent = (median(it) for it in pauses.values())
    return (
        f"median {killed:.2f} s after a kill and {silent:.2f} s after a silent loss, "
        f"ratio {silent / killed:.2f}; "
        f"longest {max(pauses[False]):.2f} and {max(pauses[True]):.2f} s"
    )


def long_turns(stack: ExitStack, options: argparse.Namespace) -> str:
    """Each new connection reaches some core of the leader, and keeps it busy for two seconds."""
    results, rounds = [], options.rounds or 20
    for cores in (1, 4):
        cluster = Cluster(stack, options, cores)
        leader = cluster.heal()
        before = cluster.terms(leader)
        for _ in range(rounds):
            with suppress(ConnectionError):
                cluster.write(leader).run("DEBUG", "SPIN", "2")
            time.sleep(0.3)
        elections = max(b - a for a, b in zip(before, cluster.terms(leader), strict=True))
        results.append(f"{elections} elections after {rounds} turns with --cores {cores}")
        for node in NODES:
            cluster.kill(node)
    return "; ".join(results)


def main() -> None:
    parts = {it.__name__: it for it in (partitions, cut_off, vanishing, long_turns)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", type=Path, help="the program quoring, of a release build")
    parser.add_argument("--dir", default="/var/tmp", help="a directory for the nodes' data")
    parser.add_argument("--only", nargs="+", choices=parts, default=parts)
    parser.add_argument("--rounds", type=int, help="instead of each part's own number")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    for name in options.only:
        with ExitStack() as stack:
            print(f"{name}: {parts[name](stack, options)}", flush=True)


if __name__ == "__main__":
    main()
