#!/usr/bin/env python3
"""CPU a request with TLS against without, and the p99 of others beside 1,000 handshakes a second.

Each server runs alone on processor 0 without persistence, with a P-256 certificate. The tables
have medians. With two processors the new clients share one with the measuring client,
at the lowest priority.
A row with far fewer than 1,000 new connections a second does not show that the target is met.
It needs `cargo build --release`, and the same with `-p quoring-bench` and `-p benches`.
"""

import argparse
import itertools
import os
import random
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median, quantiles
from typing import NamedTuple

from servers import peer_path

HOST = "127.0.0.1"
# Depth of the pipeline, offered rate, target of the ratio. At a fixed rate the client's own cost of
# TLS does not change the server's batches.
LOADS = [(16, "max", 1.25), (1, "max", 1.15), (1, "30k", 1.15)]
CONNECTIONS_PER_SECOND = 1000
# The handshakes of the measured clients lie before the measured time.
SETTLE_S = 0.2
# The measuring client leaves its processor some time for the new ones.
PROBES_PER_SECOND = 4000
# Measuring clients, and the only key exchange that new clients offer.
STORMS = [(1, "X25519"), (50, "X25519"), (50, "P-256"), (50, "P-384")]
CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=server "
    "-keyout server.key -out server.crt"
)


class Server(NamedTuple):
    pid: int
    port: int
    has_tls: bool

    def cpu_seconds(self) -> float:
        threads = Path(f"/proc/{self.pid}/task").glob("*/schedstat")
        return sum(int(path.read_text().split()[0]) for path in threads) / 1e9


def await_port(port: int, process: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + 30
    while process.poll() is None and time.monotonic() < deadline:
        with socket.socket() as probe:
            if probe.connect_ex((HOST, port)) == 0:
                return
        time.sleep(0.02)
    raise SystemExit(f"does not start; is it built with TLS? {process.args!r}")


@contextmanager
def running(name: str, path: str, has_tls: bool) -> Iterator[Server]:
    with socket.create_server((HOST, 0)) as free:
        port = free.getsockname()[1]
    own = ["--cores", "1", "--durability", "none"] if name == "quoring" else ["--save", ""]
    tls = "--tls-cert-file server.crt --tls-key-file server.key --tls-auth-clients no"
    ports = f"--port 0 --tls-port {port} {tls}" if has_tls else f"--port {port}"
    argv = ["taskset", "-c", "0", path, "--bind", HOST, *own, *ports.split()]
    with tempfile.TemporaryDirectory(prefix="quoring-tls-") as directory:
        subprocess.run(CERTIFICATE.split(), cwd=directory, check=True, capture_output=True)
        quiet = subprocess.DEVNULL
        with subprocess.Popen(argv, cwd=directory, stdout=quiet, stderr=quiet) as process:
            try:
                await_port(port, process)
                yield Server(process.pid, port, has_tls)
            finally:
                process.kill()


def cpu_us(bench: str, server: Server, load: str, seconds: float) -> float:
    """Of SET, on 100,000 keys, in the middle of a run."""
    flags = f"--at {HOST}:{server.port} -w set -c 50 --threads 1 --warm-up 0 --no-load -q {load}"
    command = [bench, *flags.split(), "-d", "60s", *(["--insecure"] if server.has_tls else [])]
    address = (HOST, server.port)
    own = connect(trusting(), server.port) if server.has_tls else socket.create_connection(address)
    with own, own.makefile("rb") as replies:

        def read_counts() -> tuple[int, float]:
            own.sendall(b"INFO stats\r\n")
            text = replies.read(int(replies.readline()[1:]) + 2)
            return int(text.split(b"total_commands_processed:")[1].split()[0]), server.cpu_seconds()

        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
            time.sleep(SETTLE_S)
            first = read_counts()
            time.sleep(seconds)
            last = read_counts()
            process.kill()
    return (last[1] - first[1]) * 1e6 / (last[0] - first[0])


def trusting() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def connect(context: ssl.SSLContext, port: int) -> ssl.SSLSocket:
    plain = socket.create_connection((HOST, port), timeout=30)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return context.wrap_socket(plain)


def paced(per_second: float, seconds: float) -> Iterator[None]:
    """Yields at random moments, so that probes and handshakes do not fall into step."""
    due = time.monotonic()
    end = due + seconds
    while (now := time.monotonic()) < end:
        time.sleep(max(0, due - now))
        yield
        due += random.expovariate(per_second)


def connect_often(program: str, port: int, group: str, seconds: float) -> subprocess.Popen[bytes]:
    """The process prints the number of its connections."""
    processors = ",".join(map(str, range(2, os.cpu_count() or 0))) or "1"
    idle = ["taskset", "-c", processors, "chrt", "--idle", "0"]
    words = [*idle, program, port, group, CONNECTIONS_PER_SECOND, seconds]
    return subprocess.Popen(list(map(str, words)), stdout=subprocess.PIPE)


def p99_ms(clients: list[ssl.SSLSocket], seconds: float) -> float:
    """All clients send a SET, then all read."""
    times = []
    for _ in paced(PROBES_PER_SECOND / len(clients), seconds):
        sent = []
        for client in clients:
            sent.append(time.perf_counter())
            client.sendall(b"SET a b\r\n")
        for client, began in zip(clients, sent, strict=True):
            assert client.recv(16) == b"+OK\r\n"
            times.append(time.perf_counter() - began)
    return sorted(times)[len(times) * 99 // 100] * 1e3


def storm(program: str, server: Server, count: int, group: str, seconds: float) -> list[float]:
    """p99 alone and beside new connections, their rate, and the server's CPU µs for one."""
    clients = [connect(trusting(), server.port) for _ in range(count)]
    first = server.cpu_seconds()
    alone = p99_ms(clients, seconds)
    second = server.cpu_seconds()
    with connect_often(program, server.port, group, seconds) as process:
        beside = p99_ms(clients, seconds)
        made = int(process.communicate()[0])
    extra = server.cpu_seconds() - second - (second - first)
    return [alone, beside, made / seconds, extra * 1e6 / made]


def print_cpu(paths: dict[str, str], options: argparse.Namespace) -> None:
    """Each pair of short turns gives one ratio."""
    print("| CPU µs a SET | server | plain | TLS | ratio | quartiles | target |")
    print("| --- " * 7 + "|")
    for (depth, rate, target), (name, path) in itertools.product(LOADS, paths.items()):
        load, seconds, runs = f"-P {depth} --rate {rate}", 0.4 * options.scale, []
        for _ in range(options.rounds):
            with running(name, path, False) as plain, running(name, path, True) as tls:
                # The first pair creates the keys.
                runs += [
                    [cpu_us(options.bench, one, load, seconds) for one in (plain, tls)]
                    for _ in range(options.turns + 1)
                ][1:]
        first, second = map(median, zip(*runs, strict=True))
        low, ratio, high = quantiles(run[1] / run[0] for run in runs)
        cells = f"{first:.2f} | {second:.2f} | {ratio:.2f} | {low:.2f}, {high:.2f} | {target}"
        print(f"| 50x{depth}, {rate} | {name} | {cells} |", flush=True)


def print_storms(paths: dict[str, str], options: argparse.Namespace) -> None:
    print("\n| p99 of SET, ms | server | alone | beside | ratio (target 2) | new/s | CPU µs each |")
    print("| --- " * 7 + "|")
    for (count, group), (name, path) in itertools.product(STORMS, paths.items()):
        with running(name, path, True) as server:
            runs = [
                storm(options.handshakes, server, count, group, 1.5 * options.scale)
                for _ in range(options.rounds)
            ]
        alone, beside, rate, cost = map(median, zip(*runs, strict=True))
        cells = f"{alone:.3f} | {beside:.3f} | {beside / alone:.2f} | {rate:.0f} | {cost:.0f}"
        print(f"| {count}x1, {group} | {name} | {cells} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quoring", default="target/release/quoring")
    parser.add_argument("--bench", default="target/release/quoring-bench")
    parser.add_argument("--handshakes", default="target/release/handshakes")
    parser.add_argument("--only", choices=["cpu", "connections"])
    parser.add_argument("--peers", default="redis-8.8,valkey-9.1")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--turns", type=int, default=6, help="CPU: of each side in a round")
    parser.add_argument("--scale", type=float, default=1, help="of the length of each run")
    options = parser.parse_args()
    paths = {"quoring": os.path.abspath(options.quoring)}
    paths |= {name: peer_path(name) for name in options.peers.split(",") if name}
    os.sched_setaffinity(0, [1])
    if options.only != "connections":
        print_cpu(paths, options)
    if options.only != "cpu":
        print_storms(paths, options)


if __name__ == "__main__":
    main()
