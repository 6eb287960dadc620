#!/usr/bin/env python3
"""Makes an archive of small data directories with a given quoring, for tests of later ones.

The archive holds:

    killed, stopped     a server without peers after kill -9, and after SIGTERM
    node-1 to node-3    a cluster: a follower stopped early, the others after kill -9
    NAME.commands       commands for a later program: `before` reads all data, `writes` changes
                        it, `after` reads it again
    NAME.replies        the replies of redis-server to them, after the same history
"""

import argparse
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

DATABASES = (0, 1, 15)
YEAR_2200_MS = 7_258_118_400_000
PATIENCE_S = 60
# Token and shards are those of tests/harness/src/cluster.rs.
TOKEN = "the secret of a test"
FLAGS = ["--cores", "2", "--shards", "4", "--log-segment-bytes", "262144"]
# Two rounds go into a checkpoint each, and the third is in the log alone.
ROUNDS = 3


def writes_of_types(turn: int) -> Iterator[str]:
    """Each type in its packed and its large form. A round changes what earlier ones wrote."""
    for form, count in (("small", 6), ("large", 600)):
        numbers = range(turn * count, (turn + 1) * count)
        yield f"HSET hash:{form} " + " ".join(f"f{n} v{n}" for n in numbers)
        yield f"HDEL hash:{form} f{turn}"
        yield f"HINCRBY hash:{form} count 7"
        yield f"RPUSH list:{form} " + " ".join(f"item-number-{n}" for n in numbers)
        yield f"LPOP list:{form}"
        yield f"LSET list:{form} 1 set{turn}"
        yield f"LINSERT list:{form} AFTER set{turn} inserted"
        yield f"LREM list:{form} 1 item-number-{numbers[-2]}"
        yield f"LTRIM list:{form} 0 -2"
        yield f"SADD set:{form} " + " ".join(f"m{n}" for n in numbers)
        yield f"SREM set:{form} m{turn}"
        yield f"SADD numbers:{form} " + " ".join(str(n - 3) for n in numbers)
        yield f"ZADD zset:{form} " + " ".join(f"{n / 4 - 1} m{n}" for n in numbers)
        yield f"ZINCRBY zset:{form} 100.5 m5"
        yield f"ZPOPMIN zset:{form}"
    yield f"ZADD infinite inf top{turn} -inf bottom{turn}"
    yield f"APPEND text round{turn}"
    yield f"SETRANGE sparse {turn * 10} x"
    yield "INCRBY counter -1000000007"
    yield "INCRBYFLOAT float 0.25"
    yield f"SET empty:{turn} "
    yield f"SET binary:{turn} \0\r\n\xff"


def writes_of_keys(turn: int) -> Iterator[str]:
    """Times to live, and transactions with keys on all shards."""
    for kind in ("hash", "list", "set", "zset"):
        yield f"COPY {kind}:small expiring:{kind}:{turn}"
        yield f"PEXPIREAT expiring:{kind}:{turn} {YEAR_2200_MS + turn}"
    yield f"SET expiring:{turn} v PXAT {YEAR_2200_MS - turn}"
    yield f"PERSIST expiring:{turn - 2}"
    yield "MSET " + " ".join(f"key:{turn}:{n} {n}" for n in range(12))
    yield "DEL " + " ".join(f"key:{turn - 1}:{n}" for n in range(4))
    yield f"RENAME key:{turn}:5 renamed:{turn}"
    yield "MULTI"
    yield from (f"INCRBY account:{n} {n - 4}" for n in range(9))
    yield "LMOVE list:large queue LEFT RIGHT"
    yield "SUNIONSTORE union set:small numbers:small"
    yield "ZUNIONSTORE sum 2 zset:small set:small"
    yield "EXEC"


def writes(turn: int) -> Iterator[str]:
    # Longer than a segment of the log.
    yield f"SET long {f'round{turn},' * 40_000}"
    yield from (f"SET moved:{turn} v", f"MOVE moved:{turn} 2")
    yield from ("SELECT 3", "FLUSHDB", f"SET flushed:{turn} v", "SWAPDB 3 4")
    for database in DATABASES:
        yield from (f"SELECT {database}", f"SET database {database}")
        yield from writes_of_types(turn)
        yield from writes_of_keys(turn)


def encode(commands: Sequence[str]) -> bytes:
    """The commands, and a QUIT behind them."""
    text = ""
    for words in (command.split(" ") for command in (*commands, "QUIT")):
        text += f"*{len(words)}\r\n" + "".join(f"${len(w)}\r\n{w}\r\n" for w in words)
    return text.encode("latin-1")


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        probes = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [probe.getsockname()[1] for probe in probes]


def wait_for(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        with suppress(ConnectionError):
            if holds():
                return
        time.sleep(0.05)
    sys.exit(f"gave up waiting for {what}")


class Server:
    """A process of Quoring or Redis, which ends with `stack` at the latest."""

    def __init__(self, stack: ExitStack, command: Sequence[str | Path], directory: Path) -> None:
        [self.port] = free_ports(1)
        command = [*command, "--bind", "127.0.0.1", "--port", str(self.port), "--dir", directory]
        self.process = subprocess.Popen(command)
        stack.callback(self.kill)

    def ask(self, *commands: str) -> bytes:
        with socket.create_connection(("127.0.0.1", self.port), PATIENCE_S) as connection:
            connection.sendall(encode(commands))
            return connection.makefile("rb").read()

    def names(self, database: int, command: str) -> list[str]:
        return sorted(self.ask(f"SELECT {database}", command).decode().split()[3:-1:2])

    def await_service(self, probe: str = "DEL nothing") -> None:
        wait_for("a server", lambda: self.ask(probe).startswith(b":0"))

    def write_round(self, turn: int, expected: bytes) -> None:
        if self.ask(*writes(turn)) != expected:
            sys.exit(f"the replies of round {turn} are not those of Redis")

    def save(self) -> None:
        if (reply := self.ask("READONLY", "SAVE")).split()[-2] != b"+OK":
            sys.exit(f"SAVE: {reply!r}")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        self.process.terminate()
        if self.process.wait(PATIENCE_S) != 0:
            sys.exit("a server did not stop in good order")


def reads(redis: Server) -> Iterator[str]:
    """Commands that read all that Redis has, with replies in a defined order."""
    for database in range(16):
        yield from (f"SELECT {database}", "DBSIZE")
        for key in redis.names(database, "KEYS *"):
            yield from (f"ECHO {database}/{key}", f"PEXPIRETIME {key}")
            match redis.ask(f"SELECT {database}", f"TYPE {key}").split()[1]:
                case b"+hash":
                    yield f"HLEN {key}"
                    yield f"HMGET {key} " + " ".join(redis.names(database, f"HKEYS {key}"))
                case b"+set":
                    yield f"SCARD {key}"
                    yield f"SMISMEMBER {key} " + " ".join(redis.names(database, f"SMEMBERS {key}"))
                case b"+list":
                    yield f"LRANGE {key} 0 -1"
                case b"+zset":
                    yield f"ZRANGE {key} 0 -1 WITHSCORES"
                case _:
                    yield f"GET {key}"


def record_redis(stack: ExitStack, folder: Path) -> list[bytes]:
    """Writes the commands and replies for later programs; gives the replies of each round."""
    redis = Server(stack, ["redis-server", "--save", ""], folder)
    redis.await_service()
    replies = [redis.ask(*writes(turn)) for turn in range(ROUNDS)]
    for name in ("before", "writes", "after"):
        commands = list(writes(ROUNDS) if name == "writes" else reads(redis))
        (folder / f"{name}.commands").write_bytes(encode(commands))
        (folder / f"{name}.replies").write_bytes(redis.ask(*commands))
    return replies


def fill(leader: Server, followers: Sequence[Server], replies: Sequence[bytes]) -> None:
    for turn, expected in enumerate(replies[:-1]):
        leader.write_round(turn, expected)
        leader.ask("INCR waited", "DEL waited", f"WAIT {len(followers)} 0")
        for server in (leader, *followers):
            server.save()
    if followers:
        followers[0].stop()
    leader.write_round(ROUNDS - 1, replies[-1])
    # Its time ends while no server runs.
    leader.ask("SET expired v PX 3000")


def start_cluster(
    stack: ExitStack, command: Sequence[str | Path], folder: Path, probe: str = "DEL nothing"
) -> list[Server]:
    """Starts three nodes. The leader comes first."""
    ports = dict(enumerate(free_ports(3), 1))
    command = [*command, "--cluster-token", TOKEN, "--election-timeout-ms", "4000", "--nodes"]
    command.append(",".join(f"{node}=127.0.0.1:{port}" for node, port in ports.items()))
    nodes = [Server(stack, [*command, "--node", str(n)], folder / f"node-{n}") for n in ports]
    for node in nodes:
        node.await_service(probe)
    return sorted(nodes, key=lambda node: b"role:master" not in node.ask("INFO replication"))


def make_cluster(stack: ExitStack, binary: Path, folder: Path, replies: Sequence[bytes]) -> None:
    nodes = start_cluster(stack, [binary, *FLAGS], folder)
    fill(nodes[0], nodes[1:], replies)
    for node in nodes:
        node.kill()


def pack(folder: Path, archive: Path) -> None:
    """Stores zeros as holes, so that tests need not unpack 16 MiB for each journal."""
    for path in folder.rglob("*.log"):
        subprocess.run(["fallocate", "--dig-holes", path], check=True)
    names = sorted(path.name for path in folder.iterdir())
    flags = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "-Ixz -9 -T1"]
    subprocess.run(["tar", *flags, "-cf", archive, "-C", folder, *names], check=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("binary", type=Path, help="the quoring that writes the directories")
    parser.add_argument("archive", type=Path, help="for example tests/directories/COMMIT.tar.xz")
    options = parser.parse_args()
    binary = options.binary.resolve()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        replies = record_redis(stack, folder)
        for name, end in (("killed", Server.kill), ("stopped", Server.stop)):
            server = Server(stack, [binary, *FLAGS], folder / name)
            server.await_service()
            fill(server, [], replies)
            end(server)
        make_cluster(stack, binary, folder, replies)
        pack(folder, options.archive)


if __name__ == "__main__":
    main()
