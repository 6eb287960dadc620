#!/usr/bin/env python3
"""Moves a Redis 8.8 with all of its core types, 40 databases and large values in and out again.

The data is migrated into a cluster while a client writes, restored from the archive of that cluster
into another cluster, and exported to a new Redis. After each step, every key equals the source's.
"""

import argparse
import hashlib
import itertools
import random
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from hits import Client, encode
from measuring import ANY_CPU, Section, leader_of, start_nodes
from page import OWN
from servers import Server, await_ready, spawn

SOURCE = "Redis 8.8"
DATABASES, KEYS_OF_A_KIND = 40, 12
PATIENCE_S = 600
FAR_MS = 4_000_000_000_000
LAST_INDEX = str(2**64 - 2)
PART_BYTES = 16_000

# The commands that change a key of each kind. `@` is the key, and `#` a random number.
CHANGES = {
    "string": ["APPEND @ #", f"PEXPIREAT @ {FAR_MS}", "SET @ #"],
    "list": ["RPUSH @ # a#", "RPUSH @ #", "LPOP @"],
    "set": ["SADD @ # a#", "SPOP @"],
    "zset": ["ZINCRBY @ 0.# a#", "ZADD @ # b#", "ZPOPMIN @"],
    "hash": ["HSET @ f# #", f"HSETEX @ PXAT {FAR_MS} FIELDS 1 g# #"],
    "stream": ["XADD @ * f #", "XADD @ IDMP p i# * f #", "XTRIM @ MAXLEN 5"],
    "counter": ["PFADD @ # a#"],
    "array": ["ARSET @ # a #", "ARSET @ #000000# far", "ARINSERT @ #", "ARDELRANGE @ # 500"],
    "ring": ["ARRING @ 5 # a#"],
    "vectors": ["VADD @ VALUES 3 # 0.# -# e# NOQUANT SETATTR [#]", "VREM @ e#"],
    # Redis does not replicate the change of an existing element.
    "quantized": ["VADD @ VALUES 3 # 0.# -# e# Q8", "VADD @ VALUES 3 # 7 -1 again Q8"],
    "bits": ["VADD @ VALUES 3 # 0.# -# e# BIN"],
}


def ask(client: Client, *words: str | bytes) -> Any:
    client.send([encode(*(it.encode() if isinstance(it, str) else it for it in words))])
    return client.reply()


def change(client: Client, draw: random.Random, database: int) -> None:
    lines = [f"SELECT {database}"]
    for (kind, templates), number in itertools.product(CHANGES.items(), range(KEYS_OF_A_KIND)):
        line = draw.choice(templates).replace("@", f"{kind}:{number}")
        lines.append(line.replace("#", str(draw.randrange(1, 1000))))
    client.send([encode(*line.encode().split()) for line in lines])
    for _ in lines:
        client.reply()


def keep_changing(port: int) -> None:
    """Ends with its connection."""
    client, draw = Client(port, PATIENCE_S), random.Random(2)
    with suppress(OSError):
        while True:
            change(client, draw, draw.randrange(DATABASES))
            time.sleep(0.05)


def fill(client: Client, large_bytes: int) -> None:
    draw = random.Random(1)
    for _, database in itertools.product(range(10), range(DATABASES)):
        change(client, draw, database)
    ask(client, "SET", "large string", draw.randbytes(large_bytes))
    ask(client, "HSET", "large field", "field", draw.randbytes(large_bytes))
    for number in range(large_bytes // PART_BYTES):
        part = draw.randbytes(PART_BYTES)
        ask(client, "RPUSH", "large list", part)
        ask(client, "ARSET", "large array", str(7 * number), part)
        # The last byte of each float is its sign and most of its exponent.
        vector = bytearray(part)
        vector[3::4] = draw.choices(b"\x3f\xbf", k=PART_BYTES // 4)
        options = ["NOQUANT", "M", "4", "EF", "8"]
        ask(client, "VADD", "large vectors", "FP32", bytes(vector), str(number), *options)


def contents(client: Client, key: bytes) -> Iterator[Any]:
    """The parts of a value, in an order that does not depend on the server."""
    kind = ask(client, "TYPE", key).decode()
    yield kind, ask(client, "PEXPIRETIME", key)
    if key.startswith(b"counter"):
        yield ask(client, "PFCOUNT", key)
    elif kind == "string":
        yield ask(client, "GET", key)
    elif kind == "list":
        yield from ask(client, "LRANGE", key, "0", "-1")
    elif kind == "set":
        yield sorted(ask(client, "SMEMBERS", key))
    elif kind == "zset":
        yield ask(client, "ZRANGE", key, "0", "-1", "WITHSCORES")
    elif kind == "stream":
        yield ask(client, "XRANGE", key, "-", "+")
    elif kind == "hash":
        for field in sorted(ask(client, "HKEYS", key)):
            yield ask(client, "HGET", key, field)
            yield field, ask(client, "HPEXPIRETIME", key, "FIELDS", "1", field)
    elif kind == "array":
        yield ask(client, "ARNEXT", key)
        yield from itertools.chain.from_iterable(ask(client, "ARSCAN", key, "0", LAST_INDEX))
    else:
        for element in ask(client, "VRANGE", key, "-", "+", "-1"):
            yield element, ask(client, "VGETATTR", key, element)
            # The servers may print the same double with different last digits.
            quantization, vector, *scales = ask(client, "VEMB", key, element, "RAW")
            yield quantization, *map(float, scales)
            yield vector


def digests(port: int) -> dict[tuple[int, bytes], bytes]:
    client, found = Client(port, PATIENCE_S), {}
    for database in range(DATABASES):
        ask(client, "SELECT", str(database))
        for key in ask(client, "KEYS", "*"):
            digest = hashlib.sha256()
            for part in contents(client, key):
                data = part if isinstance(part, bytes) else repr(part).encode()
                digest.update(b"%d:%s" % (len(data), data))
            found[database, key] = digest.digest()
    return found


def start_cluster(section: Section, *flags: str) -> list[Server]:
    return start_nodes(section, lambda: [*section.command(OWN, True, ANY_CPU), *flags])[1]


def travel(section: Section) -> None:
    def ctl(*words: object) -> None:
        began = time.monotonic()
        program = section.options.programs / "quoring-ctl"
        subprocess.run(list(map(str, [program, *words])), check=True, timeout=PATIENCE_S)
        print(f"{words[0]} took {time.monotonic() - began:.1f} s", flush=True)

    def compare(step: str, server: Server) -> None:
        found = digests(server.port)
        if wrong := [key for key in found | expected if found.get(key) != expected.get(key)]:
            raise SystemExit(f"{len(wrong)} keys differ after {step}, such as {wrong[:10]}")
        print(f"{len(found)} keys are equal after {step}", flush=True)

    files = Path(section.new_directory())
    source = section.start(SOURCE, False, f"--databases {DATABASES}", ANY_CPU)
    fill(source.client, section.options.megabytes * 10**6)
    with ExitStack() as stack:
        archive = str(files / "archive")
        first = leader_of(start_cluster(Section(section.options, stack), "--archive", archive))
        ask(first.client, "DEL", "probe")
        threading.Thread(target=keep_changing, args=[source.port], daemon=True).start()
        ends = ["--from", f"127.0.0.1:{source.port}", "--at", f"127.0.0.1:{first.port}"]
        ctl("migrate", *ends, "--cut-over", "--spool", files)
        ask(source.client, "CLIENT", "KILL", "TYPE", "normal")
        ask(source.client, "CLIENT", "UNPAUSE")
        expected = digests(source.port)
        compare("the migration", first)
        ctl("archive", "mark", archive, "moved", "--at", f"127.0.0.1:{first.port}")
    second = leader_of(start_cluster(section))
    ask(second.client, "DEL", "probe")
    at = ["--at", f"127.0.0.1:{second.port}"]
    ctl("restore", archive, "--to-mark", "moved", "--cluster", "--drill", *at)
    compare("the restore", second)
    ctl("export", files / "dump.rdb", "--format", "redis-8.8", *at)
    line = [*section.command(SOURCE, False, ANY_CPU), "--databases", DATABASES, "--dir", files]
    compare("the export", await_ready(*spawn(section.stack, line)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=Path, default="target/release")
    parser.add_argument("--dir", help="where the servers keep their data")
    parser.add_argument("--megabytes", type=int, default=200, help="of each large value")
    with ExitStack() as stack:
        travel(Section(parser.parse_args(), stack))


if __name__ == "__main__":
    main()
