#!/usr/bin/env python3
"""Makes the directories of clusters in special states, with a release since 0.2.0.

Every cluster has the keys `key:0` to `key:39` with the value `last`, and is stopped by kill -9.
The result holds:

    spread/node-N       spread leaders. One node lacks the last writes
    splitting/node-N    a split into 8 shards was requested while one node was frozen
    standby/node-N      since 0.3.0: a standby of `archive`, which has the later key `later`
"""

import argparse
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from make import FLAGS, Server, pack, start_cluster, wait_for

KEYS = [f"key:{n}" for n in range(40)]


def is_accepted(nodes: Sequence[Server], command: str) -> bool:
    """With spread leaders, only one node accepts a key."""
    return any(node.ask(command).startswith(b"+OK") for node in nodes)


def write(nodes: Sequence[Server], value: str) -> None:
    for key in KEYS:
        wait_for("a write", partial(is_accepted, nodes, f"SET {key} {value}"))


def fill(nodes: Sequence[Server]) -> None:
    """Leaves the first values in checkpoints, and the second ones in the logs."""
    write(nodes, "first")
    for node in nodes:
        node.save()
    write(nodes, "second")


def make_spread(server: Path, ctl: Path) -> None:
    with ExitStack() as stack:
        command = [str(server), *FLAGS, "--cluster-enabled", "yes"]
        nodes = start_cluster(stack, command, Path("spread"), probe="DBSIZE")
        write(nodes, "none")
        at = f"127.0.0.1:{nodes[0].port}"
        subprocess.run([ctl, "leaders", "spread", "--at", at], check=True)
        fill(nodes)
        nodes.pop().stop()
        write(nodes, "last")


def make_splitting(server: Path) -> None:
    with ExitStack() as stack:
        nodes = start_cluster(stack, [server, *FLAGS], Path("splitting"))
        fill(nodes)
        write(nodes, "last")
        nodes[2].process.send_signal(signal.SIGSTOP)
        wait_for("the request", lambda: nodes[0].ask("NODES SPLIT 8").startswith(b"+"))
        # This write follows the request in each log.
        write(nodes[:1], "last")


def make_standby(server: Path, ctl: Path) -> None:
    with ExitStack() as stack:
        flags = [*FLAGS, "--archive-every", "200ms"]
        primary = Server(stack, [server, *flags, "--archive", "archive"], Path("primary"))
        primary.await_service()
        mark = [str(ctl), "archive", "mark", "--at", f"127.0.0.1:{primary.port}", "archive"]
        write([primary], "last")
        subprocess.run([*mark, "first"], check=True)
        with ExitStack() as standby_stack:
            command = [str(server), *flags, "--standby-of", "archive"]
            nodes = start_cluster(standby_stack, command, Path("standby"), probe="EXISTS nothing")
            wait_for("the standby", lambda: nodes[0].ask("DBSIZE").startswith(b":40"))
        primary.ask("SET later 1")
        subprocess.run([*mark, "second"], check=True)
    shutil.rmtree("primary")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("release", help="for example 0.4.0")
    parser.add_argument("programs", type=Path, help="a folder with its quoring and quoring-ctl")
    parser.add_argument("archive", type=Path, help="tests/directories/COMMIT-layouts.tar.xz")
    options = parser.parse_args()
    programs, archive = options.programs.resolve(), options.archive.resolve()
    server, ctl = programs / "quoring", programs / "quoring-ctl"
    with tempfile.TemporaryDirectory() as folder:
        # No file may name an absolute path.
        os.chdir(folder)
        make_spread(server, ctl)
        make_splitting(server)
        if tuple(map(int, options.release.split("."))) >= (0, 3):
            make_standby(server, ctl)
        pack(Path(), archive)


if __name__ == "__main__":
    main()
