"""What the sections of the performance page share: servers, clients and rounds."""

import argparse
import csv
import os
import random
import shlex
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

from hits import free_port
from page import OWN, Figures
from servers import Server, await_ready, await_reply, peer_path, spawn

VALKEY = "Valkey 9.1"
PEERS = {"Redis 8.8": "redis-8.8", VALKEY: "valkey-9.1"}
NAMES = [OWN, *PEERS]
KEYS = 1_000_000
SET, GET = "SET key:__rand_int__ __data__", "GET key:__rand_int__"
ANY_CPU = ""
# The share of a measurement's time that precedes it as a warm-up.
WARM_UP = 0.1

Servers = dict[str, Server]


@dataclass
class Section:
    """One table's measurement. Its servers and directories last until the stack closes."""

    options: argparse.Namespace
    stack: ExitStack
    # The values for the page's template.
    fields: dict[str, str] = field(default_factory=dict)
    # Where the servers keep their data, if not in `--dir`.
    folder: Path | None = None

    def scaled(self, count: int) -> int:
        return max(count // 20, 800) if self.options.smoke else count

    def rounds(self, count: int) -> range:
        return range(1 if self.options.smoke else count)

    def new_directory(self) -> str:
        parent = self.folder or self.options.dir
        return self.stack.enter_context(tempfile.TemporaryDirectory(dir=parent))

    def command(self, name: str, durable: bool, cpus: str = "0") -> list[object]:
        """With `ANY_CPU`, Quoring has its default number of cores, and otherwise one."""
        words = pinned(cpus)
        if name == OWN:
            words += [self.options.programs / "quoring"] + ["--cores", 1] * (cpus != ANY_CPU)
            words += ["--durability", "sync" if durable else "none"]
        else:
            words += [peer_path(PEERS[name]), "--save", "", "--appendfsync", "always"]
            words += ["--appendonly", "yes" if durable else "no"]
            words += ["--auto-aof-rewrite-percentage", 0, "--repl-diskless-sync-delay", 0]
        return [*words, "--dir", self.new_directory()]

    def start(self, name: str, durable: bool, flags: str = "", cpus: str = "0") -> Server:
        return await_ready(*spawn(self.stack, [*self.command(name, durable, cpus), *flags.split()]))

    def start_all(self, durable: bool, cpus: str = "0") -> Servers:
        return {name: self.start(name, durable, cpus=cpus) for name in NAMES}

    def bench(
        self, address: str, flags: str, cpus: str = "1", seconds: float = 1
    ) -> dict[str, Figures]:
        """Runs quoring-bench. Returns its figures by operation, with times in µs."""
        words = [*pinned(cpus), self.options.programs / "quoring-bench", "-q", "--at", address]
        words += ["-d", 0.1 if self.options.smoke else seconds, "--warm-up", WARM_UP * seconds]
        with tempfile.NamedTemporaryFile() as file:
            words += [*shlex.split(flags), "--csv", file.name]
            subprocess.check_output(list(map(str, words)))
            rows = list(csv.DictReader(Path(file.name).read_text().splitlines()))
        kinds = {"rate": "per_second", "p50": "p50_us", "p90": "p90_us", "p99": "p99_us"}
        kinds["errors"] = "errors"
        return {it["operation"]: {a: float(it[b]) for a, b in kinds.items()} for it in rows}

    def compare(
        self, servers: Servers, work: Callable[[Server], Figures], rounds: int = 5
    ) -> dict[str, Figures]:
        """Medians by kind of figure, then by server. Short alternating rounds cancel drift."""
        results: dict[str, list[Figures]] = {name: [] for name in servers}
        for _ in self.rounds(rounds):
            for name in random.sample(list(servers), len(servers)):
                results[name].append(work(servers[name]))
        return {
            kind: {name: median(each[kind] for each in own) for name, own in results.items()}
            for kind in next(iter(results.values()))[0]
        }


def pinned(cpus: str) -> list[object]:
    return [] if cpus == ANY_CPU else ["taskset", "-c", cpus]


def benchmark(server: Server, arguments: str, cpus: str = "1") -> Figures:
    program = Path(peer_path(PEERS[VALKEY])).with_name("valkey-benchmark")
    words = shlex.split(f"--csv -p {server.port} -c 50 -P 16 -r {KEYS} -d 64 {arguments}")
    output = subprocess.check_output([*map(str, pinned(cpus)), program, *words], text=True)
    row = next(csv.DictReader(output.splitlines()))
    return {"rate": float(row["rps"]), "p50": float(row["p50_latency_ms"])}


def load(requests: int, arguments: str, server: Server, cpus: str = "1") -> Figures:
    before = server.cpu_seconds()
    figures = benchmark(server, f"-n {requests} {arguments}", cpus)
    return {**figures, "cpu": 1e6 * (server.cpu_seconds() - before) / requests}


def fill(server: Server, count: int, command: str = SET) -> None:
    benchmark(server, f"-c 1 -P 1000 -n {count} -r {count} --sequential {command}")


def expect_count(server: Server, command: str, count: int) -> None:
    if (found := int(server.client.run(*command.split()))) != count:
        raise SystemExit(f"{command} returned {found}, expected {count}")


def start_cluster(
    section: Section, cores: int = 1, cpus: str = "0,1"
) -> tuple[list[list[object]], list[Server]]:
    return start_nodes(section, lambda: [*section.command(OWN, True, cpus), "--cores", cores])


def start_nodes(
    section: Section, command: Callable[[], list[object]]
) -> tuple[list[list[object]], list[Server]]:
    """Returns the command line and the server of each of three nodes."""
    members = ",".join(f"{node}=127.0.0.1:{free_port()}" for node in (1, 2, 3))
    flags = ["--cluster-token", os.urandom(16).hex(), "--nodes", members]
    lines = [[*command(), *flags, "--node", node] for node in (1, 2, 3)]
    started = [spawn(section.stack, line) for line in lines]
    return lines, [await_ready(*each) for each in started]


def leader_of(nodes: list[Server]) -> Server:
    await_reply(nodes[0].port, "SET", "probe", "1")
    return next(it for it in nodes if await_reply(it.port, "PING").run("ROLE")[0] == b"master")
