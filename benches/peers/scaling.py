#!/usr/bin/env python3
"""Growth with the number of waiting clients and subscribers, a pipeline's depth, a key's size.

Each server runs alone and without persistence, Quoring with --durability. Printed are medians.
A cost that grows in proportion is the same in all rows of a case.

waiters    CPU microseconds of the server for each blocked client, until all are served or gone
publish    CPU microseconds for each message that a subscriber gets, in pipelines of 100
pipelines  thousands of commands a second of one client; Quoring has two cores here
large      the longest PING of another client in ms, during one command on --elements elements
values     the same, for one string of --megabytes
names      the same, for a tenth as many keys or channels in one command or transaction
crowds     the same, for one request that concerns the most --clients
bursts     the same, while the most --clients connect, send a command or close, all at once
leader     as large, for the writes, at the leader of three nodes; Quoring only
follower   the same at a follower
"""

import argparse
import multiprocessing
import os
import resource
import select
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

from growth import connect
from hits import await_client, free_port
from saving import info
from servers import peer_path

PATIENCE_S = 120
PUBLISHED_AT_ONCE = 100
# Of two shards, each has one of these keys.
KEYS = ("k", "x")

Figures = Iterator[tuple[str, int, float]]


def encode(command: str) -> bytes:
    words = command.encode().split()
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in words)


def receive(client: socket.socket, count: int) -> bytes:
    parts = []
    while count > 0:
        parts.append(client.recv(min(count, 1 << 20)))
        if not parts[-1]:
            sys.exit("the server has closed a connection")
        count -= len(parts[-1])
    return b"".join(parts)


class Server:
    def __init__(self, name: str, pid: int, port: int) -> None:
        self.name, self.pid, self.port = name, pid, port
        self.client = await_client(port, name)

    def cpu_us(self) -> float:
        threads = Path(f"/proc/{self.pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e3

    def field(self, name: str) -> int:
        return int(info(self.client)[name])

    def run(self, commands: list[str]) -> None:
        self.client.send([encode(command) for command in commands])
        for _ in commands:
            self.client.reply()

    def await_blocked(self, count: int) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while b"blocked_clients:%d\r" % count not in self.client.run("INFO", "clients"):
            if time.monotonic() > deadline:
                sys.exit(f"{self.name} does not come to {count} blocked clients")
            time.sleep(0.05)

    @contextmanager
    def crowd(self, count: int) -> Iterator[list[socket.socket]]:
        with ExitStack() as stack:
            clients = []
            for _ in range(count):
                client = socket.create_connection(("127.0.0.1", self.port), PATIENCE_S)
                clients.append(stack.enter_context(client))
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                # A close resets it. Else the ports of earlier crowds would use up the range.
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                # One at a time: the queue of a listener is short.
                client.sendall(encode("PING"))
                receive(client, len(b"+PONG\r\n"))
            yield clients


@contextmanager
def serve(name: str, options: argparse.Namespace, cores: int) -> Iterator[Server]:
    with tempfile.TemporaryDirectory(prefix="quoring-scaling-") as directory:
        port = free_port()
        if name == "quoring":
            argv = [options.quoring, "--cores", str(cores), "--durability", options.durability]
        else:
            argv = [peer_path(name), "--save", "", "--bind", "127.0.0.1"]
        argv += ["--port", str(port), "--dir", directory]
        argv += ["--maxclients", str(2 * max(options.clients) + 10)]
        quiet = subprocess.DEVNULL
        with subprocess.Popen(argv, stdout=quiet, stderr=quiet) as process:
            try:
                yield Server(name, process.pid, port)
            finally:
                process.kill()


@contextmanager
def serve_three(options: argparse.Namespace) -> Iterator[list[Server]]:
    """The leader comes first."""
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="quoring-scaling-"))
        nodes = ",".join(f"{node}=127.0.0.1:{free_port()}" for node in "123")
        env, started = {**os.environ, "QUORING_CLUSTER_TOKEN": os.urandom(16).hex()}, []
        for node in "123":
            port = free_port()
            argv = [options.quoring, "--cores", str(options.cores), "--port", str(port)]
            argv += ["--dir", f"{folder}/{node}", "--node", node, "--nodes", nodes]
            process = subprocess.Popen(argv, stderr=subprocess.DEVNULL, env=env)
            stack.enter_context(process)
            stack.callback(process.kill)
            started.append((process.pid, port))
        for _, port in started:
            connect(port).close()
        servers = [Server("quoring", pid, port) for pid, port in started]
        yield sorted(servers, key=lambda it: info(it.client)["role"] != "master")


def waiters(server: Server, options: argparse.Namespace) -> Figures:
    for count in options.clients:
        each = range(count)
        pushes = ["MULTI", *(f"RPUSH list{n} v" for n in each), "EXEC"]
        groups = [f"XGROUP CREATE stream group{n} $ MKSTREAM" for n in each]
        read_group = "XREADGROUP GROUP group{} reader BLOCK 0 STREAMS stream >"
        add = ["XADD stream * field v"]
        # What is there before, the command of each client, and what serves them. Else they leave.
        cases: dict[str, tuple[list[str], str, list[str]]] = {
            "one RPUSH, one list": ([], "BLPOP list 0", ["RPUSH list" + " v" * count]),
            "EXEC, a list each": ([], "BLPOP list{} 0", pushes),
            "XADD, one stream": ([], "XREAD BLOCK 0 STREAMS stream $", add),
            "XADD, a group each": (groups, read_group, add),
            "disconnects, one list": ([], "BLPOP list 0", []),
            "disconnects, a group each": (groups, read_group, []),
        }
        for case, (before, command, serving) in cases.items():
            server.run(["FLUSHALL", *before])
            with server.crowd(count) as clients:
                for number, client in enumerate(clients):
                    client.sendall(encode(command.format(number)))
                server.await_blocked(count)
                began_us = server.cpu_us()
                server.run(serving)
                for client in clients:
                    if not serving:
                        client.close()
                    elif receive(client, 1) != b"*":
                        sys.exit(f"{server.name}: an error in the case {case}")
                server.await_blocked(0)
                yield case, count, (server.cpu_us() - began_us) / count


def publish(server: Server, options: argparse.Namespace) -> Figures:
    payload = "x" * 64
    for count in options.clients:
        channel = f"channel{count}"
        with server.crowd(count) as clients, closing(select.epoll()) as poll:
            for client in clients:
                client.sendall(encode(f"SUBSCRIBE {channel}"))
                receive(client, len(encode(f"subscribe {channel}") + b":1\r\n"))
                poll.register(client, select.EPOLLIN)
            pipelines = max(1, options.messages // (count * PUBLISHED_AT_ONCE))
            began_us = server.cpu_us()
            for _ in range(pipelines):
                server.run([f"PUBLISH {channel} {payload}"] * PUBLISHED_AT_ONCE)
                left = count * PUBLISHED_AT_ONCE * len(encode(f"message {channel} {payload}"))
                while left > 0:
                    ready = poll.poll(PATIENCE_S)
                    got = sum(len(os.read(number, 1 << 16)) for number, _ in ready)
                    if got == 0:
                        sys.exit(f"{server.name}: messages are lost")
                    left -= got
            messages = pipelines * count * PUBLISHED_AT_ONCE
            yield "PUBLISH", count, (server.cpu_us() - began_us) / messages


def pipelines(server: Server, options: argparse.Namespace) -> Figures:
    with server.crowd(1) as (client,):
        for key in KEYS:
            where = "own" if key == KEYS[0] else "other"
            if server.name == "quoring":
                before = server.field("forwarded_commands")
                client.sendall(encode(f"EXISTS {key}"))
                receive(client, len(b":0\r\n"))
                where = "own" if server.field("forwarded_commands") == before else "other"
            for command, reply in (f"SET {key} v", b"+OK\r\n"), (f"GET {key}", b"$1\r\nv\r\n"):
                for depth in options.depths:
                    sent, expected = encode(command) * depth, reply * depth
                    repeats, began = max(1, options.commands // depth), time.perf_counter()
                    for _ in range(repeats):
                        client.sendall(sent)
                        if receive(client, len(expected)) != expected:
                            sys.exit(f"{server.name}: a wrong reply to {command}")
                    rate = repeats * depth / (time.perf_counter() - began)
                    yield f"{command[:3]}, key of the {where} core", depth, rate / 1e3


LARGE = (
    "HGETALL hash; SMEMBERS set; LRANGE list 0 -1; ZRANGE zset 0 -1 WITHSCORES; SORT list ALPHA; "
    "COPY hash to; COPY zset to; SUNIONSTORE to set; ZUNIONSTORE to 1 zset; "
    "SORT list ALPHA STORE to; ZREMRANGEBYRANK zset 0 {half}; SPOP set {half}; KEYS *"
)


def large(server: Server, options: argparse.Namespace, bystander: Server | None = None) -> Figures:
    """With a bystander only the writes run, and the other client is that node's."""
    count = options.elements
    fills = ["HSET hash", " f{0} {0}", "SADD set", " m{0}", "RPUSH list", " {0}", "MSET", " k{0} v"]
    for head, part in zip([*fills[::2], "ZADD zset"], [*fills[1::2], " {0} m{0}"], strict=True):
        for first in range(0, count, 1000):
            server.run([head + "".join(map(part.format, range(first, first + 1000)))])
    with server.crowd(1) as (client,), (bystander or server).crowd(1) as (other,):
        for command in LARGE.format(half=count // 2).split("; "):
            if bystander and " to" not in command and not command.startswith(("ZREM", "SPOP")):
                continue
            server.run(["DEL to"])
            time.sleep(1)
            yield command, count, longest_ping_ms(other, client, encode(command))


def longest_ping_ms(other: socket.socket, client: socket.socket, request: bytes) -> float:
    """While `client` sends a request and reads its replies, and for 50 ms after that."""
    client.setblocking(False)
    unsent, end = memoryview(request + encode("ECHO end")), b"$3\r\nend\r\n"
    tail, longest_s, until = b"", 0.0, time.monotonic() + PATIENCE_S
    while time.monotonic() < until:
        began = time.perf_counter()
        other.sendall(encode("PING"))
        receive(other, len(b"+PONG\r\n"))
        longest_s = max(longest_s, time.perf_counter() - began)
        readable, writable, _ = select.select([client], [client] if unsent else [], [], 0.001)
        if writable:
            unsent = unsent[client.send(unsent[: 1 << 20]) :]
        if readable and (tail := (tail + client.recv(1 << 20))[-len(end) :]) == end:
            until = time.monotonic() + 0.05
    if tail != end:
        sys.exit(f"no answer to {request[:40]!r}")
    return longest_s * 1e3


def values(server: Server, options: argparse.Namespace) -> Figures:
    with server.crowd(2) as (client, other):
        for megabytes in options.megabytes:
            size = megabytes * 1_000_000
            server.run(["DEL to"])
            cases = ["SET k {}", "SET k {} XX", "GET k", f"GETRANGE k 0 {size // 2}"]
            for case in [*cases, "APPEND k " + "x" * 100, "COPY k to", "DEL k"]:
                request = encode(case.format("v" * size))
                name = case.split()[0] + (", again" if "XX" in case else "")
                yield name, megabytes, longest_ping_ms(other, client, request)


def names(server: Server, options: argparse.Namespace) -> Figures:
    count = options.elements // 10
    keys = [f"name{n}" for n in range(count)]
    words, queued = " ".join(keys), b"".join(encode(f"SET {key} v") for key in keys)
    cases = {
        "MSET": encode("MSET " + " v ".join(keys) + " v"),
        "MULTI and EXEC, a key each": encode("MULTI") + queued + encode("EXEC"),
        "MULTI and EXEC, one key": encode("MULTI") + encode("INCR n") * count + encode("EXEC"),
        "WATCH": encode(f"WATCH {words}"),
        "UNWATCH": encode("UNWATCH"),
        "HELLO": encode("HELLO 3"),
        "SUBSCRIBE": encode(f"SUBSCRIBE {words}"),
        "PUBSUB CHANNELS": encode("PUBSUB CHANNELS"),
        "UNSUBSCRIBE": encode("UNSUBSCRIBE"),
        "PSUBSCRIBE": encode(f"PSUBSCRIBE {words}"),
        "PUNSUBSCRIBE": encode("PUNSUBSCRIBE"),
    }
    with server.crowd(3) as (client, other, bystander):
        for case, request in cases.items():
            longest_ms = longest_ping_ms(other, client, request)
            if case != "HELLO":
                yield case, count, longest_ms
        longest_ping_ms(other, client, cases["SUBSCRIBE"])
        client.close()
        yield "a subscriber leaves", count, longest_ping_ms(other, bystander, b"")


def crowds(server: Server, options: argparse.Namespace) -> Figures:
    count = max(options.clients)
    pushes = b"".join(encode(f"RPUSH list{n} v") for n in range(count))
    # What each client of the crowd has sent, and the request.
    cases = {
        "CLIENT LIST": ("", encode("CLIENT LIST")),
        "one RPUSH, one list": ("BLPOP list 0", encode("RPUSH list" + " v" * count)),
        "EXEC, a list each": ("BLPOP list{} 0", encode("MULTI") + pushes + encode("EXEC")),
        "RPUSH, a list each": ("BLPOP list{} 0", pushes),
        "PUBLISH": ("SUBSCRIBE channel", encode("PUBLISH channel message")),
    }
    with server.crowd(2) as (client, other), server.crowd(count) as clients:
        for case, (command, request) in cases.items():
            for number, member in enumerate(clients if command else []):
                member.sendall(encode(command.format(number)))
            server.await_blocked(count if "BLPOP" in command else 0)
            time.sleep(0.5)
            yield case, count, longest_ping_ms(other, client, request)


def ping_until_told(other: socket.socket, pipe: Connection) -> None:
    longest_s = 0.0
    pipe.send(0.0)
    while not pipe.poll(0.001):
        began = time.perf_counter()
        other.sendall(encode("PING"))
        receive(other, len(b"+PONG\r\n"))
        longest_s = max(longest_s, time.perf_counter() - began)
    pipe.send(longest_s * 1e3)


def longest_ping_during(other: socket.socket, work: Callable[[], object]) -> float:
    """The PINGs are another process's, so that they do not wait for the work's client."""
    own, theirs = multiprocessing.Pipe()
    # A child of `fork` would keep the crowd's sockets open.
    spawn = multiprocessing.get_context("spawn")
    pinger = spawn.Process(target=ping_until_told, args=(other, theirs))
    pinger.start()
    own.recv()
    work()
    time.sleep(0.3)
    own.send(0.0)
    longest_ms = float(own.recv())
    pinger.join()
    return longest_ms


def bursts(server: Server, options: argparse.Namespace) -> Figures:
    count = max(options.clients)
    cases = {"": "PING", ", blocked": "BLPOP list 0", ", subscribed": "SUBSCRIBE channel"}

    def say(clients: list[socket.socket], command: str) -> None:
        request = encode(command)
        for client in clients:
            client.sendall(request)
        for client in clients if "BLPOP" not in command else []:
            client.recv(4096)

    with server.crowd(1) as (other,):
        other.settimeout(None)
        for who, command in cases.items():
            with ExitStack() as stack:
                clients: list[socket.socket] = []

                def come(clients: list[socket.socket] = clients, stack: ExitStack = stack) -> None:
                    clients.extend(stack.enter_context(server.crowd(count)))

                come_ms = longest_ping_during(other, come)
                say_ms = longest_ping_during(other, partial(say, clients, command))
                if not who:
                    yield "connects", count, come_ms
                yield f"a {command.split()[0]} each", count, say_ms
                yield f"closes{who}", count, longest_ping_during(other, stack.close)


def measure_part(part: str, name: str, options: argparse.Namespace) -> Figures:
    if part in NODES:
        with serve_three(options) as nodes:
            yield from large(nodes[0], options, nodes[NODES.index(part)])
        return
    measure, cores, _, _ = PARTS[part]
    with serve(name, options, max(cores, options.cores)) as server:
        yield from measure(server, options)


NODES = ["leader", "follower"]
PARTS: dict[str, tuple[Callable[[Server, argparse.Namespace], Figures], int, str, str]] = {
    "waiters": (waiters, 1, "clients", "CPU us"),
    "publish": (publish, 1, "subscribers", "CPU us"),
    "pipelines": (pipelines, 2, "depth", "K/s"),
    "large": (large, 1, "elements", "ms"),
    "values": (values, 1, "MB", "ms"),
    "names": (names, 1, "names", "ms"),
    "crowds": (crowds, 1, "clients", "ms"),
    "bursts": (bursts, 1, "clients", "ms"),
    **dict.fromkeys(NODES, (large, 1, "elements", "ms")),
}


def numbers(text: str) -> list[int]:
    return [int(number) for number in text.split(",")]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", choices=list(PARTS), action="append")
    parser.add_argument("--quoring", default="target/release/quoring")
    parser.add_argument("--peers", default="redis-8.8,valkey-9.1")
    parser.add_argument("--durability", default="sync", choices=["sync", "interval", "none"])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--clients", type=numbers, default=[1000, 3000, 10_000])
    parser.add_argument("--messages", type=int, default=2_000_000)
    parser.add_argument("--depths", type=numbers, default=[64, 1024, 8192])
    parser.add_argument("--commands", type=int, default=300_000)
    parser.add_argument("--elements", type=int, default=1_000_000)
    parser.add_argument("--megabytes", type=numbers, default=[1, 10, 100])
    parser.add_argument("--cores", type=int, default=1, help="the least of Quoring")
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    if files_max < max(options.clients) + 100:
        sys.exit(f"the limit of open files is {files_max}: raise it, or give fewer --clients")
    for part in options.only or PARTS:
        _, _, size_name, unit = PARTS[part]
        servers = ["quoring", *filter(None, options.peers.split(",") if part not in NODES else [])]
        rows: dict[tuple[str, int], dict[str, list[float]]] = {}
        for name in servers * options.rounds:
            for case, size, figure in measure_part(part, name, options):
                rows.setdefault((case, size), {}).setdefault(name, []).append(figure)
        print(f"| {part} | {size_name} | " + " | ".join(f"{n}, {unit}" for n in servers) + " |")
        print("| --- " * (len(servers) + 2) + "|")
        for (case, size), figures in sorted(rows.items()):
            medians = [statistics.median(figures[name]) for name in servers]
            cells = [f"{median:.2f}" if median < 100 else f"{median:.0f}" for median in medians]
            print(f"| {case} | {size} | " + " | ".join(cells) + " |")
        print(flush=True)


if __name__ == "__main__":
    main()
