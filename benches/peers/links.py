#!/usr/bin/env python3
"""CPU a durable write in a cluster of three, of two programs in one run; and tunnels at a failover.

`--plain` names a program whose links are plain. The two take turns, each with a new cluster.
The CPU is that of all three nodes, at 50 connections with 16 commands each. The table has medians.
Then clients of a follower write once each, and again behind a failover: the time until all of them
are answered shows what their handshakes cost.
"""

import argparse
import os
import resource
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import NamedTuple

from growth import PATIENCE_S, connect, free_port

TARGET = 1.1


class Node(NamedTuple):
    pid: int
    port: int

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def ask(self, *words: object) -> str:
        line = ["redis-cli", "-p", self.port, *words]
        return subprocess.check_output(list(map(str, line)), text=True)


def start(program: Path, folder: str, stack: ExitStack) -> list[Node]:
    """The leader comes first."""
    peers = ",".join(f"{node}=127.0.0.1:{free_port()}" for node in (1, 2, 3))
    variables = {**os.environ, "QUORING_CLUSTER_TOKEN": os.urandom(16).hex()}
    nodes = []
    for node in (1, 2, 3):
        port = free_port()
        words = [program, "--dir", f"{folder}/{node}", "--port", port, "--cores", 1]
        words += ["--node", node, "--nodes", peers, "--election-timeout-ms", 2000]
        process = subprocess.Popen(list(map(str, words)), env=variables, stderr=subprocess.DEVNULL)
        stack.enter_context(process)
        stack.callback(process.kill)
        nodes.append(Node(process.pid, port))
    for each in nodes:
        connect(each.port).close()
    return sorted(nodes, key=lambda each: not each.ask("ROLE").startswith("master"))


def cpu_us(nodes: list[Node], options: argparse.Namespace) -> tuple[float, float]:
    """Of all nodes, and of the leader."""
    load = f"redis-benchmark -q -t set -c 50 -P 16 -r 100000 -d {options.bytes} -p {nodes[0].port}"
    subprocess.check_output([*load.split(), "-n", "100000"], stderr=subprocess.STDOUT)
    before = [node.cpu_seconds() for node in nodes]
    subprocess.check_output([*load.split(), "-n", str(options.writes)], stderr=subprocess.STDOUT)
    used = [node.cpu_seconds() - was for node, was in zip(nodes, before, strict=True)]
    return 1e6 * sum(used) / options.writes, 1e6 * used[0] / options.writes


def write_once(clients: list[socket.socket]) -> None:
    """A client that has found no leader in time asks again."""
    for _ in range(10):
        for client in clients:
            client.sendall(b"SET tunnelled 1\r\n")
        clients = [client for client in clients if client.recv(4096) != b"+OK\r\n"]
    if clients:
        sys.exit(f"{len(clients)} clients cannot write")


def failover_ms(nodes: list[Node], count: int, stack: ExitStack) -> float:
    """From the end of a hand-over until each client of the third node has written."""
    address = ("127.0.0.1", nodes[2].port)
    clients = [socket.create_connection(address, PATIENCE_S) for _ in range(count)]
    for client in clients:
        stack.enter_context(client)
    write_once(clients)
    deadline = time.monotonic() + PATIENCE_S
    while not nodes[1].ask("ROLE").startswith("master"):
        if time.monotonic() > deadline:
            sys.exit("the lead is not handed over")
        nodes[0].ask("FAILOVER", "TO", "127.0.0.1", nodes[1].port)
    began = time.perf_counter()
    write_once(clients)
    return 1e3 * (time.perf_counter() - began)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--plain", type=Path, required=True, help="the program to compare with")
    parser.add_argument("--program", type=Path, default=Path("target/release/quoring"))
    parser.add_argument("--writes", type=int, default=2_000_000)
    parser.add_argument("--bytes", type=int, default=64, help="of a value")
    parser.add_argument("--clients", type=int, default=5000, help="at the failover")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--dir", help="a folder for the data")
    options = parser.parse_args()
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    programs = {"plain": options.plain, "encrypted": options.program}
    rows: dict[str, list[tuple[float, ...]]] = {name: [] for name in programs}
    for _ in range(options.rounds):
        for name, program in programs.items():
            with ExitStack() as stack:
                folder = stack.enter_context(tempfile.TemporaryDirectory(dir=options.dir))
                nodes = start(program, folder, stack)
                cpu = cpu_us(nodes, options)
                rows[name].append((*cpu, failover_ms(nodes, options.clients, stack)))
    medians = {name: list(map(median, zip(*runs, strict=True))) for name, runs in rows.items()}
    print(f"{'':10} µs a write  at the leader  ms for {options.clients} clients")
    for name, (whole, leader, tunnels) in medians.items():
        print(f"{name:10} {whole:10.2f} {leader:14.2f} {tunnels:10.0f}")
    ratio = medians["encrypted"][0] / medians["plain"][0]
    print(f"CPU a write: {ratio:.3f} times that with plain links; the target is {TARGET}")


if __name__ == "__main__":
    main()
