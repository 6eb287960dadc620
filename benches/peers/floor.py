#!/usr/bin/env python3
"""The cost of a SET without pipelining on one core, beside the peers and `src/bin/floor.rs`.

It needs `cargo build --release -p quoring -p quoring-bench -p benches`. No server persists data.
"""

import argparse
import json
import os
import statistics
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from hits import free_port
from servers import PACKAGES, Server, await_ready, peer_path, spawn

COLUMNS = ("CPU us", "kernel us", "wake-ups")
FIRST, *_, LAST = map(str, sorted(os.sched_getaffinity(0)))


def totals(server: Server) -> list[float]:
    process = Path(f"/proc/{server.pid}")
    ticks = int((process / "stat").read_text().rsplit(")", 1)[1].split()[12])
    states = (path.read_text() for path in process.glob("task/*/status"))
    sleeps = sum(int(it.split("\nvoluntary_ctxt_switches:")[1].split()[0]) for it in states)
    return [server.cpu_seconds() * 1e6, ticks * 1e6 / os.sysconf("SC_CLK_TCK"), sleeps]


def per_request(programs: Path, server: Server) -> list[float]:
    before = totals(server)
    with tempfile.NamedTemporaryFile() as file:
        words = ["taskset", "-c", LAST, str(programs / "quoring-bench"), "--json", file.name]
        flags = f"-q -w set -c 50 -P 1 -d 0.5 --warm-up 0 --no-load --at 127.0.0.1:{server.port}"
        subprocess.check_output(words + flags.split())
        done = json.load(file)["stages"][0]["all"]["done"]
    return [(new - old) / done for old, new in zip(before, totals(server), strict=True)]


def start(stack: ExitStack, programs: Path) -> dict[str, Server]:
    pinned, port = ["taskset", "-c", FIRST], free_port()
    floor = subprocess.Popen([*pinned, programs / "floor", str(port)], stdout=subprocess.DEVNULL)
    stack.enter_context(floor)
    stack.callback(floor.kill)
    servers = {"floor": await_ready(floor.pid, port)}
    lines = {"quoring": [str(programs / "quoring"), "--cores", "1", "--durability", "none"]}
    # Polling would count the time of the client.
    lines["quoring"] += ["--polling", "no"]
    lines |= {name: [peer_path(name), "--save", ""] for name in PACKAGES}
    for name, words in lines.items():
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        servers[name] = await_ready(*spawn(stack, [*pinned, *words, "--dir", directory]))
    return servers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="such as target/release")
    parser.add_argument("--rounds", type=int, default=15)
    options = parser.parse_args()
    with ExitStack() as stack:
        servers = start(stack, options.programs)
        rounds = [
            {name: per_request(options.programs, server) for name, server in servers.items()}
            for _ in range(options.rounds)
        ]
    print(f"| server | {' | '.join(COLUMNS)} | CPU over Quoring's |\n" + "| --- " * 5 + "|")
    for name in servers:
        rows = [[*it[name], it[name][0] / it["quoring"][0]] for it in rounds]
        medians = (statistics.median(column) for column in zip(*rows, strict=True))
        print(f"| {name} | {' | '.join(f'{it:.2f}' for it in medians)} |")


if __name__ == "__main__":
    main()
