#!/usr/bin/env python3
"""Makes data directories and archives that use the features of a release since 0.3.0.

Three rounds of workload.py are written. A split from two shards to four follows the first, and a
checkpoint each of the first two. Since 0.4.0 the split is online, and values are in value files.
The result holds:

    plain, encrypted    a standalone server after kill -9; `key` is the latter's key
    NAME-archive        its archive, with the marks round-1 to round-3
    standby             a standby of plain-archive, stopped after the second round
    node-1 to node-3    a cluster after kill -9, with a cluster setting; 0.3.0 does not split it
    plan                since 0.5.0: the kit, bundle and profile of one node. `key` is the kit's
                        key. A test must replace the ports and the archive of PLAN_FLAGS
    loading             since 0.6.0: a standalone server that an import has closed, after kill -9
    NAME.commands       commands for a later program: reads-N reads the data of N rounds, writes-4
                        is a fourth round, and NAME-journal reads the last writes before the kill,
                        which since 0.4.0 only the journal has
    NAME.replies        the expected replies

Since 0.6.0, `plain` and the cluster also have summaries of their logs, and large removals, which
reads-removals reads. A follower forwards the cluster's third round, so the logs have its outcomes.
"""

import argparse
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from make import PATIENCE_S, Server, encode, pack, start_cluster, wait_for
from workload import (
    OK,
    Release,
    Step,
    fill_log,
    read_0_6,
    reads,
    serialize,
    words,
    write_0_6,
    writes,
)

FLAGS = ["--cores", "4", "--log-segment-bytes", "262144"]
PLAN_FLAGS = (
    "127.0.0.1 --archive /replaced/archive --set tls-port=1001 --set peer-port=1002"
    " --set shards=2 --set cores=1 --set archive-every=200ms"
)
CLIENTS = 32
BURSTS_MAX = 200


def transcript(steps: Iterable[Step]) -> tuple[list[str], bytes]:
    """The commands, and their replies together with that of QUIT."""
    commands, replies = zip(*steps, strict=True)
    return list(commands), "".join(map(serialize, (*replies, OK))).encode("latin-1")


def record(name: str, steps: Iterable[Step]) -> None:
    commands, replies = transcript(steps)
    Path(f"{name}.commands").write_bytes(encode(commands))
    Path(f"{name}.replies").write_bytes(replies)


def run(server: Server, steps: Iterable[Step]) -> None:
    commands, expected = transcript(steps)
    if (got := server.ask(*commands)) != expected:
        start = max(len(os.path.commonprefix([got, expected])) - 80, 0)
        sys.exit(f"got {got[start : start + 200]!r}\nnot {expected[start : start + 200]!r}")


def counter(server: Server, field: str) -> int:
    return int(re.findall(rf"\n{field}:(\d+)", server.ask("INFO everything").decode())[0])


def write_concurrently(server: Server, value: int) -> None:
    with ExitStack() as stack:
        address = ("127.0.0.1", server.port)
        clients = [socket.create_connection(address, PATIENCE_S) for _ in range(CLIENTS)]
        for n, client in enumerate(clients):
            stack.enter_context(client).sendall(encode([f"SET last:{n} {value}"]))
        if any(client.makefile("rb").read() != b"+OK\r\n" * 2 for client in clients):
            sys.exit("a write has failed")


def write_to_journal(server: Server) -> int:
    """Writes until the cores share a write. Returns the last value."""
    for value in range(BURSTS_MAX):
        before = counter(server, "log_journal_writes")
        write_concurrently(server, value)
        if counter(server, "log_journal_writes") > before:
            return value
        # A stall makes even a fast device count as slow for a while.
        server.process.send_signal(signal.SIGSTOP)
        time.sleep(0.02)
        server.process.send_signal(signal.SIGCONT)
    sys.exit("the cores never share a write")


@dataclass
class Maker:
    """Writes into the current directory, so that no file names an absolute path."""

    stack: ExitStack
    programs: Path
    release: Release

    def start(self, name: str, *flags: str) -> Server:
        server = Server(self.stack, [self.programs / "quoring", *FLAGS, *flags], Path(name))
        wait_for("a server", lambda: server.ask("PING").startswith(b"+PONG"))
        return server

    def ctl(self, server: Server, *arguments: str) -> None:
        command = [str(self.programs / "quoring-ctl"), *arguments]
        subprocess.run([*command, "--at", f"127.0.0.1:{server.port}"], check=True)

    def round(self, nodes: Sequence[Server], turn: int) -> None:
        run(nodes[0], [*writes(self.release, turn), (f"WAIT {len(nodes) - 1} 0", len(nodes) - 1)])
        run(nodes[0], reads(self.release, turn + 1))
        if turn < 2:
            for node in nodes:
                node.save()

    def create_key(self) -> None:
        key = bytes(range(32)).hex()
        if self.release >= (0, 5):
            command = [str(self.programs / "quoring-ctl"), "plan", "--out", "plan"]
            subprocess.run([*command, *PLAN_FLAGS.split()], check=True)
            key = Path("plan/kit/data.key").read_text()
        Path("key").touch(0o600)
        Path("key").write_text(key)

    def check_workload(self) -> None:
        """Shows that the release itself gives the expected replies, also in the fourth round."""
        with tempfile.TemporaryDirectory() as folder:
            flags = ["--event-stream-classes", "l"] if self.release >= (0, 4) else []
            server = self.start(folder, *flags)
            for turn in range(4):
                self.round([server], turn)
            server.kill()

    def standalone(self, name: str, *key: str) -> None:
        def mark(rounds: int) -> None:
            self.ctl(server, "archive", "mark", f"{name}-archive", f"round-{rounds}", *key)

        flags, archive = key, ("--archive", f"{name}-archive", "--archive-every", "200ms")
        if self.release >= (0, 4):
            flags += ("--tiering", "always", "--event-stream-classes", "l")
            server = self.start(name, "--shards", "2", *flags, *archive)
            self.round([server], 0)
            mark(1)
            self.ctl(server, "split", "--shards", "4")
        else:
            # This release cannot continue an archive through a split.
            server = self.start(name, "--shards", "2", *flags)
            self.round([server], 0)
            server.stop()
            server = self.start(name, "--shards", "4", *flags, *archive)
            mark(1)
        has_removals = self.release >= (0, 6) and name == "plain"
        if has_removals:
            run(server, fill_log())
        self.round([server], 1)
        mark(2)
        if name == "plain":
            self.standby()
        self.round([server], 2)
        if has_removals:
            run(server, [*write_0_6(), *read_0_6()])
        mark(3)
        if self.release >= (0, 4):
            value = write_to_journal(server)
        else:
            write_concurrently(server, value := 0)
        server.kill()
        last = "MGET " + words("last:{0}", range(CLIENTS))
        record(f"{name}-journal", [(last, [str(value)] * CLIENTS)])

    def standby(self) -> None:
        server = self.start("standby", "--shards", "4", "--standby-of", "plain-archive")
        commands, expected = transcript(reads(self.release, 2))
        wait_for("the standby", lambda: server.ask(*commands) == expected)
        server.stop()

    def loading(self) -> None:
        server = self.start("loading", "--cores", "1")
        commands = ("CLIENT SETNAME quoring-loader", "LOADING BEGIN import", "SET first value")
        run(server, ((command, OK) for command in commands))
        server.kill()

    def cluster(self) -> None:
        is_split = self.release >= (0, 4)
        flags = ["--shards", "2", "--tiering", "always"] if is_split else ["--shards", "4"]
        nodes = start_cluster(self.stack, [self.programs / "quoring", *FLAGS, *flags], Path())
        run(nodes[0], [("CONFIG SET slowlog-max-len 77", OK)])
        if is_split:
            run(nodes[0], [("CONFIG SET event-stream-classes l", OK)])
        self.round(nodes, 0)
        if is_split:
            self.ctl(nodes[0], "split", "--shards", "4")
        if self.release >= (0, 6):
            run(nodes[0], fill_log())
            self.round(nodes, 1)
            self.round([*nodes[1:], nodes[0]], 2)
            run(nodes[0], [*write_0_6(), *read_0_6(), ("WAIT 2 0", 2)])
        else:
            self.round(nodes, 1)
            self.round(nodes, 2)
        for node in nodes:
            node.kill()


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("release", help="for example 0.4.0")
    parser.add_argument("programs", type=Path, help="a folder with its quoring and quoring-ctl")
    parser.add_argument("archive", type=Path, help="tests/directories/COMMIT-features.tar.xz")
    options = parser.parse_args()
    release = tuple(map(int, options.release.split(".")))
    programs, archive = options.programs.resolve(), options.archive.resolve()
    with ExitStack() as stack:
        os.chdir(stack.enter_context(tempfile.TemporaryDirectory()))
        for rounds in range(1, 5):
            record(f"reads-{rounds}", reads(release, rounds))
        record("writes-4", writes(release, 3))
        maker = Maker(stack, programs, release)
        maker.create_key()
        maker.check_workload()
        maker.standalone("plain")
        maker.standalone("encrypted", "--encryption-key", "file:key")
        maker.cluster()
        if release >= (0, 6):
            record("reads-removals", read_0_6())
            maker.loading()
        pack(Path(), archive)


if __name__ == "__main__":
    main()
