#!/usr/bin/env python3
"""Latency of writes before, while and after a lone server grows into a cluster of three.

The load is open loop: SETs of random keys at a fixed rate, on connections that must last. In the
end the first node is killed, and the others must have the last value of every key that was written.
"""

import argparse
import os
import random
import select
import socket
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

CONNECTIONS = 16
BATCH = 1000
PATIENCE_S = 120


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def connect(port: int) -> socket.socket:
    """A connection with a node that serves."""
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        with suppress(ConnectionError):
            client = socket.create_connection(("127.0.0.1", port), PATIENCE_S)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client.sendall(b"EXISTS probe\r\n")
            if client.recv(4096) == b":0\r\n":
                return client
            client.close()
        time.sleep(0.05)
    sys.exit(f"nobody serves at port {port}")


def expect(port: int, talk: list[tuple[bytes, bytes]]) -> None:
    """Sends commands, each of which must get its reply."""
    with connect(port) as client, client.makefile("rb") as replies:
        for first in range(0, len(talk), BATCH):
            batch = talk[first : first + BATCH]
            client.sendall(b"".join(command for command, _ in batch))
            for command, reply in batch:
                if (found := replies.read(len(reply))) != reply:
                    sys.exit(f"{command!r} was answered {found!r}")


def set_command(key: int, value: int) -> bytes:
    return b"SET key:%d %064d\r\n" % (key, value)


class Load:
    """A key is always written by the same connection, so its last value is known."""

    def __init__(self, port: int, keys: int, rate: int) -> None:
        self.clients = [connect(port) for _ in range(CONNECTIONS)]
        self.keys, self.rate = keys, rate
        self.random = random.Random(1)
        self.values: dict[int, int] = {}

    def run(self, name: str, is_over: Callable[[float], bool]) -> float:
        """Prints a line of figures, and returns the 99th percentile."""
        asked: dict[socket.socket, deque[float]] = {client: deque() for client in self.clients}
        took: list[float] = []
        began, sent = time.perf_counter(), 0
        while (sends := not is_over(time.perf_counter() - began)) or len(took) < sent:
            due = began + sent / self.rate
            if sends and time.perf_counter() >= due:
                key = self.random.randrange(self.keys)
                self.values[key] = self.values.get(key, 0) + 1
                client = self.clients[key % CONNECTIONS]
                client.sendall(set_command(key, self.values[key]))
                asked[client].append(due)
                sent += 1
            wait_s = max(0, due - time.perf_counter()) if sends else PATIENCE_S
            ready = select.select(self.clients, [], [], wait_s)[0]
            if not ready and not sends:
                sys.exit("a write got no reply")
            for client in ready:
                replies = client.recv(1 << 16)
                if not replies or replies.strip(b"+OK\r\n"):
                    sys.exit(f"a write was answered {replies!r}")
                now = time.perf_counter()
                took += [now - asked[client].popleft() for _ in range(replies.count(b"\n"))]
        took.sort()
        p50, p99, most = (1e3 * took[int((sent - 1) * share)] for share in (0.5, 0.99, 1))
        print(f"{name:8} {sent / self.rate:7.1f} {p50:8.2f} {p99:8.2f} {most:8.2f}", flush=True)
        return p99


def measure(options: argparse.Namespace, stack: ExitStack) -> None:
    folder = stack.enter_context(tempfile.TemporaryDirectory(dir=options.dir))
    others = stack.enter_context(tempfile.TemporaryDirectory(dir=options.others_dir or options.dir))
    ports, peers = [free_port() for _ in range(3)], [free_port() for _ in range(3)]
    variables = {**os.environ, "QUORING_CLUSTER_TOKEN": os.urandom(16).hex()}

    def start(*words: object) -> subprocess.Popen[bytes]:
        out = None if options.verbose else subprocess.DEVNULL
        process = subprocess.Popen(list(map(str, words)), env=variables, stdout=out, stderr=out)
        stack.enter_context(process)
        stack.callback(process.kill)
        return process

    quoring = options.programs / "quoring"
    first = start(quoring, "--dir", folder, "--port", ports[0], "--cores", 2, *options.flags)
    for node in (1, 2):
        own = ["--dir", f"{others}/{node}", "--port", ports[node], "--peer-port", peers[node]]
        joins = ["--cores", 1, "--join", f"127.0.0.1:{peers[0]}"]
        start("nice", "-n", options.others_nice, quoring, *own, *joins)
    expect(ports[0], [(set_command(key, 0), b"+OK\r\n") for key in range(options.keys)])
    expect(ports[0], [(b"SAVE\r\n", b"+OK\r\n")])
    load = Load(ports[0], options.keys, options.rate)
    print("         seconds   p50 ms   p99 ms   max ms")
    alone = load.run("alone", lambda seconds: seconds > options.seconds)
    where = ["--at", f"127.0.0.1:{ports[0]}", "--advertise", "127.0.0.1", "--peer-port", peers[0]]
    grow = start(options.programs / "quoring-ctl", "grow", "--wait", PATIENCE_S, *where)
    growing = load.run("growing", lambda _: grow.poll() is not None)
    if grow.returncode:
        sys.exit("quoring-ctl grow has failed; --verbose shows why")
    three = load.run("three", lambda seconds: seconds > options.seconds)
    print(f"p99 while growing: {growing / alone:.2f} of alone, {growing / three:.2f} of three")
    first.kill()
    first.wait()
    reads = [(b"GET key:%d\r\n" % k, b"$64\r\n%064d\r\n" % v) for k, v in load.values.items()]
    expect(ports[1], [*reads, (b"DBSIZE\r\n", b":%d\r\n" % options.keys)])
    print(f"{sum(load.values.values())} writes, none refused or lost")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=Path, default=Path("target/release"))
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rate", type=int, default=2000, help="writes a second")
    parser.add_argument("--seconds", type=float, default=10, help="before and after the growth")
    parser.add_argument("--dir", help="a folder for the data")
    parser.add_argument("--others-dir", help="another one for the new nodes, on another disk")
    parser.add_argument("--others-nice", type=int, default=0, help="their niceness")
    parser.add_argument("--verbose", action="store_true", help="show the logs")
    parser.add_argument("flags", nargs="*", help="flags of the first node, behind --")
    with ExitStack() as stack:
        measure(parser.parse_args(), stack)


if __name__ == "__main__":
    main()
