#!/usr/bin/env python3
"""CPU a request with TLS against without, and the p99 of others beside 1,000 handshakes a second.

Each server runs alone on processor 0 without persistence, with a P-256 certificate. The tables
have medians. Peers in $PEERS_DIR must be built with TLS, as conda-forge's are. With two
processors the new clients share one with the measuring client, at the lowest priority.
A row with far fewer than 1,000 new connections a second does not show that the target is met.
"""

import argparse
import csv
import multiprocessing
import os
import random
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

from saving import PEERS

HOST = "127.0.0.1"
# Depth of the pipeline, offered rate, target of the ratio. At a fixed rate the client's own cost of
# TLS does not change the server's batches.
LOADS = [(16, "max", 1.25), (1, "max", 1.15), (1, "30k", 1.15)]
CONNECTIONS_PER_SECOND = 1000
CONNECTORS = 8
# The measuring client leaves its processor some time for the new ones.
PROBES_PER_SECOND = 4000
# Measuring clients, and the only key exchange that new clients offer. With "hello" they leave once
# the server has done its key exchange and signature, so one processor makes 1,000 a second.
STORMS = [(1, "prime256v1"), (50, "prime256v1"), (50, "secp384r1"), (50, "prime256v1 hello")]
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


def cpu_us(bench: str, server: Server, load: str) -> float:
    """Of SET, on 100,000 keys."""
    flags = f"--at {HOST}:{server.port} -w set -c 50 --threads 1 --warm-up 0 --no-load -q {load}"
    command = [bench, *flags.split(), *(["--insecure"] if server.has_tls else [])]
    with tempfile.NamedTemporaryFile("r") as results:
        before = server.cpu_seconds()
        subprocess.run([*command, "--csv", results.name], check=True, capture_output=True)
        used = server.cpu_seconds() - before
        return used * 1e6 / int(next(csv.DictReader(results))["done"])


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


def connect_often(port: int, group: str, seconds: float) -> int:
    """Returns the number of handshakes. A full one has a PING."""
    os.sched_setaffinity(0, range(2, os.cpu_count() or 0) or [1])
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    context, count = trusting(), 0
    context.set_ecdh_curve(group.split()[0])
    written = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), written).do_handshake()
    hello = written.read()
    for _ in paced(CONNECTIONS_PER_SECOND / CONNECTORS, seconds):
        if group.endswith("hello"):
            with socket.create_connection((HOST, port), timeout=30) as plain:
                plain.sendall(hello)
                assert plain.recv(4096).startswith(b"\x16")
        else:
            with connect(context, port) as client:
                client.sendall(b"PING\r\n")
                assert client.recv(16) == b"+PONG\r\n"
        count += 1
    return count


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


def storm(server: Server, count: int, group: str, seconds: float) -> list[float]:
    """p99 alone and beside new connections, their rate, and the server's CPU µs for one."""
    with multiprocessing.Pool(CONNECTORS) as pool:
        clients = [connect(trusting(), server.port) for _ in range(count)]
        first = server.cpu_seconds()
        alone = p99_ms(clients, seconds)
        second = server.cpu_seconds()
        counts = pool.starmap_async(connect_often, [(server.port, group, seconds)] * CONNECTORS)
        beside = p99_ms(clients, seconds)
        made = sum(counts.get())
        extra = server.cpu_seconds() - second - (second - first)
    return [alone, beside, made / seconds, extra * 1e6 / made]


def print_cpu(bench: str, paths: dict[str, str], rounds: int, scale: float) -> None:
    print("| CPU µs a SET | server | plain | TLS | ratio | target |\n" + "| --- " * 6 + "|")
    for depth, rate, target in LOADS:
        load = f"-P {depth} --rate {rate} -d {int(2000 * scale)}ms"
        for name, path in paths.items():
            with running(name, path, False) as plain, running(name, path, True) as tls:
                runs = [[cpu_us(bench, one, load) for one in (plain, tls)] for _ in range(rounds)]
            low, high = map(median, zip(*runs, strict=True))
            cells = f"{low:.2f} | {high:.2f} | {high / low:.2f} | {target}"
            print(f"| 50x{depth}, {rate} | {name} | {cells} |")


def print_storms(paths: dict[str, str], rounds: int, scale: float) -> None:
    print("\n| p99 of SET, ms | server | alone | beside | ratio (target 2) | new/s | CPU µs each |")
    print("| --- " * 7 + "|")
    for count, group in STORMS:
        for name, path in paths.items():
            with running(name, path, True) as server:
                runs = [storm(server, count, group, 1.5 * scale) for _ in range(rounds)]
            alone, beside, rate, cost = map(median, zip(*runs, strict=True))
            cells = f"{alone:.3f} | {beside:.3f} | {beside / alone:.2f} | {rate:.0f} | {cost:.0f}"
            print(f"| {count}x1, {group} | {name} | {cells} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quoring", default="target/release/quoring")
    parser.add_argument("--bench", default="target/release/quoring-bench")
    parser.add_argument("--only-cpu", action="store_true", help="leave out the new connections")
    parser.add_argument("--peers", default="redis-8.8-tls,valkey-9.1-tls")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--scale", type=float, default=1, help="of the length of each run")
    options = parser.parse_args()
    paths = {"quoring": os.path.abspath(options.quoring)}
    paths |= {name: os.path.join(PEERS, name) for name in options.peers.split(",") if name}
    os.sched_setaffinity(0, [1])
    print_cpu(options.bench, paths, options.rounds, options.scale)
    if not options.only_cpu:
        print_storms(paths, options.rounds, options.scale)


if __name__ == "__main__":
    main()
