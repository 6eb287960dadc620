#!/usr/bin/env python3
"""Mixed keys from a running Valkey into Quoring, under writes, then compared key by key.

The writer goes on until the cut-over pauses it. It adds to values of all types, deletes keys, and
extends deadlines that pass during the copy.
Quoring has digests of its own, so its export is compared, in a second Valkey.
"""

import argparse
import contextlib
import os
import random
import resource
import subprocess
import tempfile
import threading
import time

from hits import Client, encode
from roundtrip import BATCH, FILL, compare, running, transfer
from servers import peer_path

ROUND = 100

# By the key's number modulo 20, as in FILL. `@` is the key, `#` a random number.
CHANGES = [
    *["APPEND @ #"] * 4,
    "DEL @",
    "SET @ # EX 90000",
    "MULTI;PEXPIRE @ 200;APPEND @ #;EXPIRE @ 90000;EXEC",
    "PERSIST @",
    *["INCR @"] * 2,
    *["HINCRBY @ count #"] * 3,
    "RPUSH @ #",
    "SPOP @",
    "ZINCRBY @ 0.1 #",
    "XADD @ MAXLEN ~ 3 * field #",
    "PFADD @ #",
    "BITFIELD @ INCRBY u8 0 #",
    "GEOADD @ 1 2 #",
]


class Writer(threading.Thread):
    """Changes random keys until its connection ends."""

    def __init__(self, port: int, keys: int, rate: int) -> None:
        super().__init__(daemon=True)
        self.client, self.keys, self.rate, self.count = Client(port, 3600), keys, rate, 0

    def run(self) -> None:
        draw, began = random.Random(1), time.monotonic()
        with contextlib.suppress(OSError):
            while True:
                lines = []
                for number in draw.sample(range(self.keys), ROUND):
                    change = CHANGES[number % 20].replace("#", str(draw.randrange(1000)))
                    lines += change.replace("@", f"key:{number}").split(";")
                self.client.send([encode(*line.encode().split()) for line in lines])
                for _ in lines:
                    self.client.reply()
                self.count += ROUND
                time.sleep(max(0, began + self.count / self.rate - time.monotonic()))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", default="target/release", help="has quoring and quoring-ctl")
    parser.add_argument("--source", default="valkey-9.1")
    parser.add_argument("--keys", type=int, default=5_000_000)
    parser.add_argument("--rate", type=int, default=10_000, help="changes a second")
    parser.add_argument("--cores", default="1")
    parser.add_argument("--scan", action="store_true", help="without PSYNC")
    options = parser.parse_args()
    quoring = os.path.join(options.programs, "quoring")
    peer = peer_path(options.source)
    with (
        tempfile.TemporaryDirectory(prefix="quoring-migration-") as directory,
        running(peer, directory) as source,
        running(quoring, f"{directory}/data", "--cores", options.cores) as target,
    ):
        for first in range(0, options.keys, BATCH):
            source.client.run("EVAL", FILL, "0", str(first), str(BATCH))
        source.client.run("CONFIG", "SET", "repl-diskless-sync-delay", "0")
        argv = [f"{quoring}-ctl", "migrate", "--cut-over", "--spool", directory]
        argv += ["--from", f"127.0.0.1:{source.port}", "--at", f"127.0.0.1:{target.port}"]
        if options.scan:
            source.client.run("CONFIG", "SET", "notify-keyspace-events", "EA")
            argv.append("--scan")
        writer, began = Writer(source.port, options.keys, options.rate), time.monotonic()
        writer.start()
        subprocess.run(argv, check=True)
        if not writer.is_alive():
            raise SystemExit("the writer has failed")
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        print(
            f"{options.keys} keys and {writer.count} changes: {time.monotonic() - began:.1f} s; "
            f"quoring-ctl took {usage.ru_utime + usage.ru_stime:.1f} s of CPU "
            f"and {usage.ru_maxrss // 1024} MiB"
        )
        # The comparison runs scripts, which wait during a pause.
        source.client.run("CLIENT", "KILL", "TYPE", "normal")
        source.client.run("CLIENT", "UNPAUSE")
        transfer(quoring, target, "export", f"{directory}/back.rdb")
        with running(peer, directory, "--dbfilename", "back.rdb") as copy:
            compare(source, copy, options.keys)


if __name__ == "__main__":
    main()
