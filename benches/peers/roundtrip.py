#!/usr/bin/env python3
"""Mixed keys from Valkey by its RDB file into Quoring, and by an export into other servers.

Each key of each target is compared with the source: the digest of its value, and its deadline.
No Redis reads the files of Valkey 9, so Valkey's own load is the measure for the import.
The targets load the same keys from the export.
"""

import argparse
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager

from hits import Client, encode, free_port
from saving import info
from servers import Server, cpu_seconds, peer_path

BATCH = 1000

# Of 20 keys, 10 are strings, 3 hashes, and one each of the other kinds. Every seventh expires.
FILL = """
for n = tonumber(ARGV[1]), ARGV[1] + ARGV[2] - 1 do
  local key, kind, text = 'key:' .. n, n % 20, redis.sha1hex(n)
  local last = n % 100003 < 20 and 2000 or 5
  if kind < 8 then redis.call('SET', key, text)
  elseif kind < 10 then redis.call('SET', key, n)
  else for at = 1, last do
    local word = text:sub(1, 8) .. at
    if kind < 13 then redis.call('HSET', key, 'field' .. at, word)
    elseif kind == 13 then redis.call('RPUSH', key, word)
    elseif kind == 14 then redis.call('SADD', key, n % 40 == 14 and word or at)
    elseif kind == 15 then redis.call('ZADD', key, n / at, word)
    elseif kind == 16 then redis.call('XADD', key, n + at, 'field', word)
    elseif kind == 17 then redis.call('PFADD', key, word)
    elseif kind == 18 then redis.call('SETBIT', key, n * at % 500, 1)
    else redis.call('GEOADD', key, n % 179, at % 80, word) end
  end end
  if n % 7 == 0 then redis.call('EXPIRE', key, 1000000 + n) end
end
"""
DEADLINES = """
local all = {}
for at, key in ipairs(KEYS) do all[at] = redis.call('PEXPIRETIME', key) end
return cmsgpack.pack(all)
"""


def is_ready(port: int) -> bool:
    try:
        return bool(Client(port).run("PING") == b"PONG")
    except (OSError, SystemExit):
        return False


@contextmanager
def running(path: str, directory: str, *flags: str) -> Iterator[Server]:
    port, name, began = free_port(), os.path.basename(path), time.monotonic()
    argv = [path, "--port", str(port), "--bind", "127.0.0.1", "--dir", directory, "--save", ""]
    argv += ["--enable-debug-command", "yes", *flags]
    quiet = subprocess.DEVNULL
    with subprocess.Popen(argv, stdout=quiet, stderr=quiet) as process:
        try:
            while not is_ready(port):
                if process.poll() is not None:
                    raise SystemExit(f"{name} did not start")
                time.sleep(0.05)
            server = Server(process.pid, port, Client(port, 600))
            if keys := int(server.client.run("DBSIZE")):
                seconds, cpu = time.monotonic() - began, cpu_seconds(process.pid)
                print(f"{name} loads {keys} keys: {seconds:.1f} s, CPU {cpu:.1f} s")
            yield server
        finally:
            process.kill()


def transfer(quoring: str, server: Server, action: str, file: str) -> None:
    server.client.run("CONFIG", "RESETSTAT")
    before, cpu_before = os.times(), cpu_seconds(server.pid)
    subprocess.run([f"{quoring}-ctl", action, file, "--at", f"127.0.0.1:{server.port}"], check=True)
    _, _, user, system, seconds = (b - a for a, b in zip(before, os.times(), strict=True))
    turn_ms = int(info(server.client)["turn_usec_longest_cpu"]) / 1000
    print(
        f"{action} of {os.path.getsize(file) / 1e6:.0f} MB: {seconds:.1f} s, "
        f"CPU {cpu_seconds(server.pid) - cpu_before:.1f} s of the server and {user + system:.1f} s "
        f"of quoring-ctl, longest turn {turn_ms:.1f} ms of CPU"
    )


def compare(source: Server, target: Server, count: int) -> None:
    for first in range(0, count, BATCH):
        keys = [b"key:%d" % number for number in range(first, first + BATCH)]
        questions = [
            encode(b"DBSIZE"),
            encode(b"DEBUG", b"DIGEST-VALUE", *keys),
            encode(b"EVAL", DEADLINES.encode(), b"%d" % BATCH, *keys),
        ]
        source.client.send(questions)
        target.client.send(questions)
        if any(source.client.reply() != target.client.reply() for _ in questions):
            raise SystemExit(f"a key from key:{first} on differs")
    print(f"{count} keys are equal")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quoring", default="target/release/quoring")
    parser.add_argument("--source", default="valkey-9.1")
    parser.add_argument("--targets", default="redis-8.8,valkey-9.1")
    parser.add_argument("--keys", type=int, default=5_000_000)
    parser.add_argument("--cores", default="1")
    options = parser.parse_args()
    source_path = peer_path(options.source)
    with tempfile.TemporaryDirectory(prefix="quoring-roundtrip-") as directory:
        with running(source_path, directory) as source:
            for first in range(0, options.keys, BATCH):
                source.client.run("EVAL", FILL, "0", str(first), str(BATCH))
            source.client.run("SAVE")
        with running(source_path, directory) as source:
            with running(options.quoring, f"{directory}/data", "--cores", options.cores) as server:
                transfer(options.quoring, server, "import", f"{directory}/dump.rdb")
                server.client.run("SAVE")
                transfer(options.quoring, server, "export", f"{directory}/back.rdb")
            for name in options.targets.split(","):
                path = peer_path(name)
                with running(path, directory, "--dbfilename", "back.rdb") as target:
                    compare(source, target, options.keys)


if __name__ == "__main__":
    main()
