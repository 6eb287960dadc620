#!/usr/bin/env python3
"""Measures Quoring, Redis and Valkey; writes the performance page, its plots and README's table.

It needs root, two idle processors, and micromamba or conda to install the peers.
The text of the page is in report.md.in.
"""

import argparse
import os
import platform
import random
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from string import Template

import wide
import wide_rig
from hits import free_port
from measuring import (
    ANY_CPU,
    GET,
    KEYS,
    NAMES,
    PEERS,
    SET,
    VALKEY,
    Section,
    benchmark,
    expect_count,
    fill,
    leader_of,
    load,
    start_cluster,
)
from page import OWN, Figures, Row, line_plot, ratio_plot, table
from saving import resident_bytes
from servers import Server, await_ready, await_reply, peer_path, spawn
from shared import Load, Target, add_keys, alone, compare, run_bench, start_target
from volumes import checkpoints, cluster_cores, latency, volumes, zones

ROOT = Path(__file__).resolve().parents[2]
SCRIPT = "local n = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], 600) return n"
# Label, requests in a round, arguments of valkey-benchmark. Later rows use data of earlier ones.
COMMANDS = [
    ("SET", 100_000, SET),
    ("GET", 100_000, GET),
    ("SET, 50x1", 10_000, f"-P 1 {SET}"),
    ("GET, 50x1", 10_000, f"-P 1 {GET}"),
    ("MSET, 10 keys", 20_000, "MSET" + " key:__rand_int__ __data__" * 10),
    ("MGET, 10 keys", 20_000, "MGET" + " key:__rand_int__" * 10),
    ("INCR", 100_000, "INCR counter:__rand_int__"),
    ("HSET", 100_000, "HSET hash __rand_int__ __data__"),
    ("LPUSH", 100_000, "LPUSH list __data__"),
    ("SADD", 100_000, "SADD set member:__rand_int__"),
    ("ZADD", 50_000, "ZADD board __rand_int__ member:__rand_int__"),
    ("XADD", 100_000, "XADD stream * sensor 1234 temperature 19.8"),
    ("XRANGE, 10 entries", 20_000, "XRANGE stream - + COUNT 10"),
    ("EVALSHA, rate limiter", 50_000, "-r 10000 EVALSHA {sha} 1 limit:__rand_int__"),
    ("PFADD", 100_000, "PFADD visitors __rand_int__"),
    ("PFCOUNT", 50_000, "PFCOUNT visitors"),
    ("BITOP AND, 128 KiB", 3_200, "BITOP AND both left right"),
    ("SET of 100 KB, 1x1", 1_000, "-c 1 -P 1 -r 100 -d 100000 SET large:__rand_int__ __data__"),
    ("GET of 100 KB, 1x1", 1_000, "-c 1 -P 1 -r 100 GET large:__rand_int__"),
]
HASH_FIELDS = "".join(f" {field} v1234567" for field in ("name", "mail", "city", "plan", "seen"))
# The command that adds an entry, and the one that counts them.
ENTRIES = {
    "string, 16-byte key and value": ("SET key:__rand_int__ val:__rand_1st__", "DBSIZE"),
    "hash of five short fields": (f"HSET user:__rand_int__{HASH_FIELDS}", "DBSIZE"),
    "sorted set member, 16 bytes": ("ZADD board __rand_1st__ mem:__rand_int__", "ZCARD board"),
    "set member, 16 bytes": ("SADD set mem:__rand_int__", "SCARD set"),
    "list item, 16 bytes": ("RPUSH list val:__rand_int__", "LLEN list"),
}
SHAPES = [(50, 16), (50, 1), (1, 1)]
OPERATIONS = {"get": "GET", "set": "SET", "multi": "transaction", "script": "script"}
CLIENTS = {"lone": "lone client", "shared": "shared connection"}
MORE_CORES = "`cores-max 8`"
FLOOR_LOADS = {
    "lone": {"p50": "median µs"},
    "shared": {"p50": "median µs", "p99": "p99 µs"},
    "50x1": {"rate": "requests/s"},
    "50x16": {"rate": "requests/s"},
}


def defaults(section: Section) -> Iterator[Row]:
    servers = section.start_all(True, ANY_CPU)
    control = {"control": section.start(VALKEY, False, cpus=ANY_CPU)}
    for server in (servers | control).values():
        fill(server, section.scaled(KEYS))
    for depth, requests, pipelines in (
        (1, 20_000, "no pipelining"),
        (16, 150_000, "pipelines of 16"),
    ):
        work = partial(load, section.scaled(requests), f"-P {depth} {SET}", cpus=ANY_CPU)
        rates = section.compare(servers | control, work, 15)["rate"]
        section.fields[f"ceiling_{depth}"] = f"{rates.pop('control') / rates[VALKEY]:.2f}"
        headline = f"durable SET/s, default settings, {pipelines}"
        yield Row(f"SET, 50x{depth}", rates, True, headline)
    for clients in (4, 50):
        work = partial(load, section.scaled(20_000), f"-c {clients} -P 1 {GET}", cpus=ANY_CPU)
        yield Row(f"GET, {clients}x1", section.compare(servers, work, 9)["rate"], True)


def floor(section: Section) -> Iterator[Row]:
    servers = section.start_all(True, ANY_CPU)
    servers[MORE_CORES] = section.start(OWN, True, "--cores-max 8", ANY_CPU)
    # Polling shortens a lone request, but may take the client's processor.
    floors = {f"floor {poll_us}": start_floor(section, poll_us) for poll_us in (0, 300)}
    for client, kinds in FLOOR_LOADS.items():
        found = section.compare(servers | floors, partial(set_through, section, client), 7)
        for kind, name in kinds.items():
            figures, best, power = found[kind], *((max, 1) if kind == "rate" else (min, -1))
            peer, limit = (best(figures[it] for it in names) for names in (PEERS, floors))
            shown = {OWN: figures[OWN], MORE_CORES: figures[MORE_CORES]}
            shown |= {"best peer": peer, "floor": limit}
            shown["ratio to the peer"] = (figures[OWN] / peer) ** power
            shown["ratio to the floor"] = (figures[OWN] / limit) ** power
            section.fields[f"floor_{client}_{kind}"] = f"{shown['ratio to the floor']:.2f}"
            yield Row(f"{CLIENTS.get(client, client)}, {name}", shown)


def set_through(section: Section, client: str, server: Server) -> Figures:
    return run_bench(section, Load("set", client, seconds=0.6), server.port)


def start_floor(section: Section, poll_us: int) -> Server:
    port = free_port()
    words = [section.options.programs / "floor", port, 1, poll_us, section.new_directory()]
    process = subprocess.Popen(list(map(str, words)), stdout=subprocess.DEVNULL)
    section.stack.enter_context(process)
    section.stack.callback(process.kill)
    return await_ready(process.pid, port)


def wide_cells(section: Section) -> Iterator[Row]:
    program = str(section.options.programs / "quoring")
    names = {OWN: wide_rig.OWN, MORE_CORES: f"{wide_rig.OWN}-also"}
    programs = {names[OWN]: [program], names[MORE_CORES]: [program, "--cores-max", "8"]}
    programs |= {name: [peer_path(name)] for name in PEERS.values()}
    ratios = []
    cells = wide.measure_all(programs, "idle|list" if section.options.smoke else "")
    for cell, found in cells:
        shown = {OWN: found[names[OWN]].cost}
        shown["best peer"] = min(found[name].cost for name in PEERS.values())
        shown["ratio"] = shown["best peer"] / shown[OWN]
        shown[f"ratio with {MORE_CORES}"] = shown["best peer"] / found[names[MORE_CORES]].cost
        ratios += [list(shown.values())[2:]] * (cell not in wide.MEMORY)
        yield Row(cell, shown)
    default, more_cores = zip(*ratios, strict=True)
    figures = {"median": median(default), "worst": min(default), "more": median(more_cores)}
    section.fields |= {f"wide_{name}": f"{figure:.2f}" for name, figure in figures.items()}
    section.fields["wide_count"] = str(len(default))
    section.fields["wide_losses"] = str(sum(ratio < 1 for ratio in default))


def client_rows(section: Section, targets: dict[str, Target], settings: str = "") -> Iterator[Row]:
    """With `settings`, two of the rows are headlines."""
    headlines = {
        ("lone", "get"): f"median µs of GET, {settings}, lone client",
        ("shared", "set"): f"median µs of durable SET, {settings}, shared connection",
    }
    add_keys(section, targets)
    for client, client_name in CLIENTS.items():
        for workload, name in OPERATIONS.items():
            found = compare(section, Load(workload, client), targets)
            headline = headlines.get((client, workload), "") if settings else ""
            yield Row(f"{client_name}, {name}, median", found["p50"], headline=headline)
            if client == "shared":
                yield Row(f"{client_name}, {name}, p99", found["p99"])


def clients(section: Section) -> Iterator[Row]:
    servers = section.start_all(True, ANY_CPU)
    targets = {name: alone(server) for name, server in servers.items()}
    yield from client_rows(section, targets, "default settings")


def cluster_clients(section: Section) -> Iterator[Row]:
    leader = start_target(section, "leader", [section.options.programs / "quoring"])
    follower = next(node for node in leader.nodes if node != leader.server)
    yield from client_rows(section, {"leader": leader, "follower": Target(follower, leader.nodes)})


def applications(section: Section) -> Iterator[Row]:
    servers = section.start_all(True, ANY_CPU)

    def work(flags: str, server: Server) -> Figures:
        return section.bench(f"127.0.0.1:{server.port}", flags, ANY_CPU)["all"]

    for name in ("cache", "sessions", "rate-limiter", "queues"):
        for server in servers.values():
            work(f"-w {name}", server)
        rates = section.compare(servers, partial(work, f"-w {name} --no-load"))["rate"]
        yield Row(f"`{name}`", rates, True)


def durable(section: Section) -> Iterator[Row]:
    servers = section.start_all(True)
    for server in servers.values():
        fill(server, section.scaled(KEYS))
    for (clients, depth), requests in zip(SHAPES, (150_000, 15_000, 1_500), strict=True):
        work = partial(load, section.scaled(requests), f"-c {clients} -P {depth} {SET}")
        found, shape = section.compare(servers, work, 7), f"{clients}x{depth}"
        pipelines = f"pipelines of {depth}" if depth > 1 else "no pipelining"
        headline = f"durable SET/s, one core each, {pipelines}" if clients > 1 else ""
        yield Row(f"{shape}, requests/s", found["rate"], True, headline)
        yield Row(f"{shape}, median latency, ms", found["p50"])
        yield Row(f"{shape}, CPU µs per request", found["cpu"])


def replicated(section: Section) -> Iterator[Row]:
    servers = {OWN: leader_of(start_cluster(section)[1])}
    for name in PEERS:
        primary = servers[name] = section.start(name, True, cpus="0,1")
        for _ in range(2):
            section.start(name, True, f"--replicaof 127.0.0.1 {primary.port}", "0,1")
        primary.client.run("SET", "probe", "1")
        if primary.client.run("WAITAOF", "1", "2", "30000") != [b"1", b"2"]:
            raise SystemExit(f"the replicas of {name} did not catch up within 30 s")

    def work(depth: int, server: Server) -> Figures:
        waits = server is not servers[OWN]
        sequence = f"{depth} {SET}" + " ; WAITAOF 1 1 0" * waits
        rate = benchmark(server, f"-P 1 --duration 1 -- {sequence}", "0,1")["rate"]
        # The client counts WAITAOF as a request.
        return {"writes": rate * depth / (depth + waits)}

    pipelined = "SET/s on two of three disks, one core a node, pipelines of 16"
    for depth, headline in ((16, pipelined), (1, "")):
        writes = section.compare(servers, partial(work, depth))["writes"]
        yield Row(f"50x{depth}", writes, True, headline)


def failover(section: Section) -> Iterator[Row]:
    lines, nodes = start_cluster(section)
    for label, number in (("kill -9", signal.SIGKILL), ("silence", signal.SIGSTOP)):
        seconds = []
        for _ in section.rounds(15):
            # A node that has just started does not vote. The jitter varies the heartbeat's phase.
            time.sleep(1 + random.random() / 10)
            leader = nodes.index(leader_of(nodes))
            began = time.perf_counter()
            os.kill(nodes[leader].pid, number)
            await_reply(nodes[leader - 1].port, "SET", "probe", "1")
            seconds.append(time.perf_counter() - began)
            os.kill(nodes[leader].pid, signal.SIGKILL)
            os.waitid(os.P_PID, nodes[leader].pid, os.WEXITED | os.WNOWAIT)
            nodes[leader] = await_ready(*spawn(section.stack, lines[leader]))
        yield Row(f"{label} of the leader", {"median": median(seconds), "longest": max(seconds)})


def commands(section: Section) -> Iterator[Row]:
    servers = section.start_all(False)
    # Polling would count the client's time.
    servers[OWN].client.run("CONFIG", "SET", "polling", "no")
    for server in servers.values():
        fill(server, section.scaled(KEYS))
        server.run_all(f"SET {key} {os.urandom(1 << 16).hex()}" for key in ("left", "right"))
        sha = server.client.run("SCRIPT", "LOAD", SCRIPT).decode()
    for label, requests, arguments in COMMANDS:
        work = partial(load, section.scaled(requests), arguments.format(sha=sha))
        yield Row(label, section.compare(servers, work)["cpu"])


def variants(section: Section) -> Iterator[Row]:
    servers = {
        "one core": section.start(OWN, True),
        "`--cores 2`": section.start(OWN, True, "--cores 2", "0,1"),
        "`--io epoll`": section.start(OWN, True, "--io epoll"),
    }
    for server in servers.values():
        server.client.run("CONFIG", "SET", "polling", "no")
        fill(server, section.scaled(KEYS))
    for label, command in (("durable SET", SET), ("GET", GET)):
        found = section.compare(servers, partial(load, section.scaled(150_000), command))
        found["cpu"] = {name: 1 / cpu for name, cpu in found["cpu"].items()}
        for unit, kind in (("requests/s", "rate"), ("requests per CPU second", "cpu")):
            base = found[kind].pop("one core")
            yield Row(f"{label}, {unit}", {name: it / base for name, it in found[kind].items()})


def memory(section: Section) -> Iterator[Row]:
    count = section.scaled(KEYS)
    for label, (command, counter) in ENTRIES.items():
        grown = {}
        for name, server in section.start_all(False).items():
            # Network buffers become resident on first use, and are not a cost of the entries.
            fill(server, count, "EXISTS key:__rand_int__")
            before = resident_bytes(server.pid)
            fill(server, count, command)
            expect_count(server, counter, count)
            grown[name] = (resident_bytes(server.pid) - before) / count
        section.stack.close()
        yield Row(label, grown, headline=f"bytes per {label}, one core" * ("string" in label))


def restart(section: Section) -> Iterator[Row]:
    count, found = section.scaled(2 * KEYS), {}
    for name in NAMES:
        line, seconds = section.command(name, name == OWN), []
        with ExitStack() as stack:
            server = await_ready(*spawn(stack, line))
            fill(server, count)
            server.client.run("SAVE")
        for _ in section.rounds(3):
            with ExitStack() as stack:
                began = time.perf_counter()
                server = await_ready(*spawn(stack, line))
                seconds.append(time.perf_counter() - began)
                expect_count(server, "DBSIZE", count)
        found[name] = median(seconds)
    yield Row(f"{count:,} keys", found)


# The heading of each table, and whether it has a ratio.
SECTIONS = {
    defaults: ("requests/s", True),
    floor: ("durable SET", False),
    applications: ("operations/s", True),
    clients: ("µs", True),
    cluster_clients: ("three nodes, µs", False),
    durable: ("SET", True),
    volumes: ("SET, 50x1", False),
    checkpoints: ("SET at half load", False),
    cluster_cores: ("three nodes, 50x1", False),
    replicated: ("SET/s", True),
    failover: ("seconds", False),
    latency: ("p99 of SET, ms", False),
    commands: ("CPU µs per request", True),
    wide_cells: ("CPU µs per operation, or bytes per entry", False),
    variants: ("50x16", False),
    memory: ("bytes per entry", True),
    restart: ("seconds", True),
    # Last, since it leaves this process in another network namespace.
    zones: ("ms", False),
}

README_SUMMARY = """
Without pipelining, a durable SET reaches $floor_50x1_rate of the \
[physical floor](docs/reference/performance.md#the-floor) with 50 clients, and \
$floor_lone_p50 with one.
Across $wide_count [other loads](docs/reference/performance.md#other-features), the ratio of CPU \
time has a median of $wide_median. It is below 1 for $wide_losses of them, and $wide_worst at worst.
"""


def conditions(options: argparse.Namespace) -> dict[str, str]:
    def output(*words: str) -> str:
        return subprocess.check_output(words, text=True).splitlines()[-1]

    cpuinfo = Path("/proc/cpuinfo").read_text()
    model = re.search(r"model name\s*: (.*)", cpuinfo)
    machine = "virtual machine, " * (" hypervisor" in cpuinfo)
    machine += f"{os.cpu_count()} processors ({model[1] if model else platform.machine()}), "
    machine += f"Linux {platform.release().split('-')[0]}, "
    machine += output("df", "--output=fstype", options.dir)
    build = f"{output(options.programs / 'quoring', '--version')}, {options.build}"
    warning = "\n**Smoke run: these figures are not measurements.**\n" * options.smoke
    date = time.strftime("%Y-%m-%d")
    return {"machine": machine, "build": build, "date": date, "warning": warning}


def write(out: Path, fields: dict[str, str], rows: dict[str, list[Row]]) -> None:
    folder = out / "docs/reference"
    folder.mkdir(parents=True, exist_ok=True)
    template = Template(Path(__file__).with_name("report.md.in").read_text())
    (folder / "performance.md").write_text(template.substitute(fields))
    title = "CPU per request: best peer / Quoring (right of the line, Quoring needs less)"
    (folder / "performance-cpu.svg").write_text(ratio_plot(title, rows["commands"]))
    title = "p99 latency of SET in ms, by offered load"
    (folder / "performance-latency.svg").write_text(line_plot(title, rows["latency"]))
    shown = [row._replace(label=row.headline) for row in sum(rows.values(), []) if row.headline]
    summary = f"{fields['warning']}\n{table('', shown)}\n\nMeasured on: {fields['machine']}.\n"
    summary += Template(README_SUMMARY).substitute(fields)
    mark = "<!-- benches/peers/report.py -->"
    before, _, after = (ROOT / "README.md").read_text().split(mark)
    (out / "README.md").write_text(mark.join([before, f"\n{summary}\n", after]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="directory with the built programs")
    parser.add_argument("--build", default="release profile", help="the build, for the page")
    parser.add_argument("--dir", default="/var/tmp", help="a directory on the disk to measure")
    parser.add_argument("--out", type=Path, default=ROOT, help="write there, not to the checkout")
    parser.add_argument("--smoke", action="store_true", help="tiny loads, to test this script")
    parser.add_argument("--only", nargs="+", metavar="SECTION", help="print these; write nothing")
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("the loop devices and network namespaces need root")
    for program in ("quoring", "quoring-bench", "floor"):
        if not (options.programs / program).is_file():
            parser.error(f"{options.programs} has no {program}: build it first")
    fields, rows = conditions(options), {}
    for measure, (heading, ratios) in SECTIONS.items():
        name, began = measure.__name__, time.monotonic()
        if options.only and name not in options.only:
            continue
        with ExitStack() as stack:
            rows[name] = list(measure(Section(options, stack, fields)))
        fields[name] = table(heading, rows[name], ratios)
        print(f"{name} ({time.monotonic() - began:.0f} s)\n{fields[name]}\n", flush=True)
    if not options.only:
        write(options.out, fields, rows)


if __name__ == "__main__":
    main()
