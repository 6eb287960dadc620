"""Installs Redis and Valkey from conda-forge, and runs them and Quoring on loopback."""

import itertools
import os
import shutil
import subprocess
import time
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from hits import Client, encode, free_port

PEERS_DIR = Path(os.environ.get("PEERS_DIR", Path.home() / ".cache/quoring-peers"))
PACKAGES = {"redis-8.8": ("redis-server", "8.8.0"), "valkey-9.1": ("valkey-server", "9.1.0")}
TIMEOUT_S = 60


def peer_path(name: str) -> str:
    """Installs a server of PACKAGES on first use. Any other name is a program in PEERS_DIR."""
    if name not in PACKAGES:
        return str(PEERS_DIR / name)
    package, version = PACKAGES[name]
    prefix = PEERS_DIR / f"{name}.env"
    program = prefix / "bin" / package
    if not program.exists():
        tool = next(filter(shutil.which, ("micromamba", "mamba", "conda")), None)
        if not tool:
            raise SystemExit(f"cannot install {name}: put micromamba, mamba or conda on the PATH")
        words = [tool, "create", "-q", "-y", "-p", str(prefix), "--override-channels"]
        subprocess.check_output([*words, "-c", "conda-forge", f"{package}={version}"])
    return str(program)


def cpu_seconds(pid: int) -> float:
    """User and system time of a process, including threads that have ended."""
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Server(NamedTuple):
    pid: int
    port: int
    client: Client

    def cpu_seconds(self) -> float:
        """Of the running threads. Short measurements need more precision than clock ticks."""
        total_ns = 0
        for path in Path(f"/proc/{self.pid}/task").glob("*/schedstat"):
            with suppress(FileNotFoundError, ProcessLookupError):
                total_ns += int(path.read_text().split()[0])
        return total_ns / 1e9

    def run_all(self, lines: Iterable[str]) -> None:
        commands = (encode(*line.encode().split()) for line in lines)
        while batch := list(itertools.islice(commands, 1000)):
            self.client.send(batch)
            for _ in batch:
                self.client.reply()


def spawn(stack: ExitStack, words: list[object], *more_addresses: str) -> tuple[int, int]:
    """Returns the process id and the port. The stack kills the process."""
    port, quiet = free_port(), subprocess.DEVNULL
    line = list(map(str, [*words, "--bind", "127.0.0.1", *more_addresses, "--port", port]))
    process = stack.enter_context(subprocess.Popen(line, stdout=quiet, stderr=quiet))
    stack.callback(process.kill)
    return process.pid, port


def await_reply(port: int, *command: str) -> Client:
    """Repeats a command on new connections until it succeeds."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        # The client raises SystemExit for an error reply, and returns b"" after a disconnect.
        with suppress(ConnectionError, SystemExit):
            client = Client(port)
            if client.run(*command):
                return client
        time.sleep(0.005)
    raise SystemExit(f"no server answered {command[0]} on port {port} within {TIMEOUT_S} s")


def await_ready(pid: int, port: int) -> Server:
    return Server(pid, port, await_reply(port, "EXISTS", "probe"))
