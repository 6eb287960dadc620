"""Starts the servers of `wide.py`, and measures one cell on each of them."""

import os
import random
import re
import select
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import NamedTuple

OWN = "quoring"
TIMEOUT_S = 60

Command = Sequence[object]
Commands = Callable[[], Iterable[Command]]
# The bytes to send, and the number of replies to await.
Step = tuple[bytes, int]
# The steps of one connection. Each step gets the pieces of its replies back.
Steps = Generator[Step, list[bytes], None]
RECONNECT: Step = (b"", 0)


def encode(*commands: Command) -> Step:
    parts = []
    for command in commands:
        parts.append(b"*%d\r\n" % len(command))
        for word in command:
            data = word if isinstance(word, bytes) else str(word).encode()
            parts.append(b"$%d\r\n%b\r\n" % (len(data), data))
    return b"".join(parts), len(commands)


@dataclass
class Client:
    steps: Steps
    # Commands that precede the measurement.
    greeting: Sequence[Command] = ()


@dataclass
class Cell:
    name: str
    operations: int
    clients: Callable[[], list[Client]]
    data: Commands = tuple
    # Each setting has its value during the cell, and its default.
    settings: dict[str, tuple[str, str]] = field(default_factory=dict)
    is_tls: bool = False
    # A round lasts until all keys have expired.
    awaits_expiry: bool = False


class Link:
    """A connection that counts replies by their lines. No value in a reply may have a line end."""

    AGGREGATE = re.compile(rb"\n([*~%>])(\d+)")
    ERROR = re.compile(rb"\n-[A-Z].*")

    def __init__(self, port: int, tls: ssl.SSLContext | None = None) -> None:
        self.socket = socket.socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.settimeout(TIMEOUT_S)
        self.socket.connect(("127.0.0.1", port))
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.owed = self.items = 0
        self.line_start = b"\n"
        self.pieces: list[bytes] = []

    def send(self, step: Step) -> None:
        self.socket.sendall(step[0])
        self.owed += step[1]
        self.pieces = []

    def receive(self) -> None:
        data = self.socket.recv(1 << 16)
        if not data:
            raise ConnectionError("the server has closed the connection")
        self.pieces.append(data)
        end = data.rfind(b"\n")
        if end < 0:
            self.line_start = (self.line_start + data[:80])[:80]
            return
        lines, self.line_start = self.line_start + data[: end + 1], data[end : end + 80]
        if error := self.ERROR.search(lines):
            raise RuntimeError(error[0].strip().decode())
        items = lines.count(b"\n") - 1 - lines.count(b"\n$") + lines.count(b"\n$-")
        self.items += items
        self.owed -= items
        for kind, count in self.AGGREGATE.findall(lines):
            # A map has two items for each pair, and a push is not a reply.
            self.owed += int(count) * (2 if kind == b"%" else 1) + (kind == b">")

    def call(self, *commands: Command) -> bytes:
        self.send(encode(*commands))
        while self.owed > 0:
            self.receive()
        return b"".join(self.pieces)


@dataclass
class Server:
    pid: int
    port: int
    tls: ssl.SSLContext | None

    def connect(self, is_tls: bool = False) -> Link:
        return Link(self.port + 1, self.tls) if is_tls else Link(self.port)

    def run(self, commands: Iterable[Command]) -> None:
        link, listed = self.connect(), list(commands)
        for start in range(0, len(listed), 500):
            link.call(*listed[start : start + 500])
        link.socket.close()

    def cpu_seconds(self) -> float:
        """The CPU clock of the process, which includes the threads that have ended."""
        return time.clock_gettime(~self.pid << 3 | 2)

    def resident_bytes(self) -> int:
        pages = Path(f"/proc/{self.pid}/statm").read_text().split()[1]
        return int(pages) * os.sysconf("SC_PAGE_SIZE")


class Figures(NamedTuple):
    """For one operation. `items` counts the parts of its replies, to show equal work."""

    cost: float
    wall_us: float = 0
    items: float = 0


def converse(server: Server, cell: Cell) -> Figures:
    """One round. Each client sends its next step when the previous one is answered."""
    active: dict[int, tuple[Link, Steps]] = {}
    links: list[Link] = []
    poller = select.epoll()

    def advance(link: Link, steps: Steps, step: Step | None) -> None:
        if step is None or step is RECONNECT:
            poller.unregister(link.socket)
            del active[link.socket.fileno()]
        if step is RECONNECT:
            link.socket.close()
            link = enlist(server.connect(cell.is_tls), steps)
            step = next(steps)
        if step is not None:
            link.send(step)

    def enlist(link: Link, steps: Steps) -> Link:
        links.append(link)
        active[link.socket.fileno()] = (link, steps)
        poller.register(link.socket, select.EPOLLIN)
        return link

    for client in cell.clients():
        enlist(server.connect(cell.is_tls), client.steps).call(["PING"], *client.greeting)
        links[-1].items = 0
    cpu, began = server.cpu_seconds(), time.monotonic()
    for link, steps in list(active.values()):
        advance(link, steps, next(steps))
    while active:
        events = poller.poll(TIMEOUT_S)
        if not events:
            raise TimeoutError(f"{cell.name}: no reply for {TIMEOUT_S} s")
        for descriptor, _ in events:
            link, steps = active[descriptor]
            link.receive()
            if link.owed <= 0:
                try:
                    step = steps.send(link.pieces)
                except StopIteration:
                    step = None
                advance(link, steps, step)
    wall, items = time.monotonic() - began, sum(link.items for link in links)
    while cell.awaits_expiry and links[0].call(["DBSIZE"]) != b":0\r\n":
        if time.monotonic() > began + TIMEOUT_S:
            raise TimeoutError(f"{cell.name}: keys remain after {TIMEOUT_S} s")
        time.sleep(0.05)
    cpu = server.cpu_seconds() - cpu
    poller.close()
    for link in links:
        link.socket.close()
    return Figures(*(it / cell.operations for it in (cpu * 1e6, wall * 1e6, items)))


def settle(servers: Iterable[Server]) -> None:
    """Waits until background work, such as freeing memory, has ended."""
    for _ in range(100):
        before = sum(it.cpu_seconds() for it in servers)
        time.sleep(0.03)
        if sum(it.cpu_seconds() for it in servers) - before < 0.002:
            return


def measure(cell: Cell, servers: dict[str, Server], rounds: int) -> dict[str, Figures]:
    """Medians of the rounds, after one round of warm-up."""
    data = [("FLUSHALL", "SYNC"), *cell.data()]
    for server in servers.values():
        server.run([*data, *(("CONFIG", "SET", it, new) for it, (new, _) in cell.settings.items())])
    settle(servers.values())
    results: dict[str, list[Figures]] = {name: [] for name in servers}
    for _ in range(rounds + 1):
        for name in random.sample(list(servers), len(servers)):
            results[name].append(converse(servers[name], cell))
    for server in servers.values():
        server.run(("CONFIG", "SET", it, old) for it, (_, old) in cell.settings.items())
    return {
        name: Figures(*map(median, zip(*rows[1:], strict=True))) for name, rows in results.items()
    }


def start_servers(
    stack: ExitStack, programs: dict[str, list[str]], port: int, is_durable: bool = True
) -> dict[str, Server]:
    """Each server takes two ports. Durable ones have TLS, with an ECDSA certificate."""
    root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="wide-")))
    certificate, private_key, tls = root / "tls.crt", root / "tls.key", None
    if is_durable:
        words = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1"
        words += " -subj /CN=localhost -addext subjectAltName=DNS:localhost"
        files = ["-keyout", str(private_key), "-out", str(certificate)]
        subprocess.run([*words.split(), *files], check=True, capture_output=True)
        tls = ssl.create_default_context(cafile=certificate)
    servers = {}
    for index, (name, argv) in enumerate(programs.items()):
        own_port, folder = port + 2 * index, root / str(index)
        folder.mkdir()
        flags: list[object] = ["--bind", "127.0.0.1", "--port", own_port, "--dir", folder]
        if name.startswith(OWN):
            flags += ["--polling", "no"] * ("--polling" not in argv)
            flags += ["--durability", "none"] * (not is_durable)
        else:
            flags += ["--save", "", "--appendonly", "yes" if is_durable else "no"]
            flags += ["--appendfsync", "always", "--auto-aof-rewrite-percentage", 0]
        if tls:
            flags += ["--tls-port", own_port + 1, "--tls-auth-clients", "no"]
            flags += ["--tls-cert-file", certificate, "--tls-key-file", private_key]
        quiet = subprocess.DEVNULL
        process = subprocess.Popen([*argv, *map(str, flags)], stdout=quiet, stderr=quiet)
        stack.callback(process.wait)
        stack.callback(process.kill)
        servers[name] = Server(process.pid, own_port, tls)
    for name, server in servers.items():
        await_ready(name, server)
    return servers


def await_ready(name: str, server: Server) -> None:
    for _ in range(TIMEOUT_S * 50):
        try:
            return server.run([("SET", "ready", 1), ("DEL", "ready")])
        except (OSError, RuntimeError):
            time.sleep(0.02)
    raise SystemExit(f"{name} did not start on port {server.port}")


def ratio(found: dict[str, Figures], name: str, column: int = 0) -> float:
    """The best peer's figure over that of a Quoring server."""
    peers = [it[column] for peer, it in found.items() if not peer.startswith(OWN)]
    return min(peers, default=0) / found[name][column] if found[name][column] else 0


def row(title: str, found: dict[str, Figures]) -> str:
    line = f"{title:36}" + "".join(f"{it.cost:12.2f}" for it in found.values())
    for name in (it for it in found if it.startswith(OWN)):
        wall = f"({ratio(found, name, 1):.2f})" if found[name].wall_us else ""
        line += f"{ratio(found, name):8.2f} {wall:7}"
    items = [it.items for it in found.values()]
    return line + (" replies differ in size" if max(items) > 1.25 * min(items) else "")


def idle(servers: dict[str, Server], seconds: float = 3) -> dict[str, Figures]:
    settle(servers.values())
    before = {name: it.cpu_seconds() for name, it in servers.items()}
    time.sleep(seconds)
    used = {name: it.cpu_seconds() - before[name] for name, it in servers.items()}
    return {name: Figures(it * 1e6 / seconds) for name, it in used.items()}
