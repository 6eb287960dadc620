#!/usr/bin/env python3
"""The archive under load, in a directory or, with --weed, in SeaweedFS on loopback.

history: three nodes take writes, lose their leader twice, and their archive for a fifth of the
time. Then seconds are drawn and restored. Each must lie between the reads around its cut.
cost: SET at 50x16, with and without an archive in turns.
restore: mixed keys from a base and by `import --dir`, beside Redis's load of its RDB file.
Then one key and a pattern by `restore --print`, beside that whole restore.
"""

import argparse
import csv
import hashlib
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from datetime import datetime
from pathlib import Path
from statistics import median
from typing import NamedTuple

from hits import Client, encode
from roundtrip import BATCH, FILL, is_ready
from saving import info
from servers import cpu_seconds, peer_path

PATIENCE_S = 300
ROUND_S = 0.05
# A cut is due each second. This much service without one is a failure.
UNCUT_S_MAX = 3
SMALL_LOG = "--log-segment-bytes 1mb --checkpoint-log-bytes 2mb"
# Below the ports of outgoing connections, which could take that of a killed node.
PORTS = iter(random.sample(range(10_000, 16_000), 6000))

TOGETHER = [b"together:%d" % number for number in range(8)]
SINGLE = [b"single:%d" % number for number in range(32)]
CHAIN = [b"chain:%d" % number for number in range(4)]
KEYS = TOGETHER + SINGLE + CHAIN
UNIT = [b"MULTI", *(b"INCR " + key for key in TOGETHER), b"EXEC", *(b"INCR " + k for k in SINGLE)]
UNIT_WRITES = len(TOGETHER + SINGLE)


class Server(NamedTuple):
    process: subprocess.Popen[bytes]
    port: int

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def info(self, field: str) -> str:
        return str(info(Client(self.port)).get(field))


class Read(NamedTuple):
    began: float
    values: list[int]
    ended: float


def free_port() -> int:
    for port in PORTS:
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    sys.exit("no port is free")


def wait(what: str, is_reached: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        # An error reply is a SystemExit.
        with suppress(OSError, SystemExit):
            if is_reached():
                return
        time.sleep(0.02)
    sys.exit(f"waited in vain for {what}")


class Site:
    """A folder with a store and processes. They get none of the caller's AWS variables."""

    def __init__(
        self, options: argparse.Namespace, stack: ExitStack, host: str = "127.0.0.1"
    ) -> None:
        self.options, self.stack = options, stack
        folder = tempfile.TemporaryDirectory(prefix="quoring-archive-", dir=options.dir)
        self.folder = Path(stack.enter_context(folder)).resolve()
        self.variables = {"HOME": str(self.folder), "QUORING_CLUSTER_TOKEN": os.urandom(16).hex()}
        (self.folder / "store").mkdir()
        self.archive = "s3://bench/archive" if options.weed else "mount/archive"
        self.weed = self.start_weed(host) if options.weed else None
        self.set_store(is_there=True)

    def spawn(self, program: Path, flags: str) -> subprocess.Popen[bytes]:
        out = None if self.options.verbose else subprocess.DEVNULL
        argv = [str(program.absolute()), *flags.split()]
        child = subprocess.Popen(argv, cwd=self.folder, env=self.variables, stdout=out, stderr=out)
        self.stack.enter_context(child)
        self.stack.callback(child.kill)
        return child

    def start_weed(self, host: str) -> subprocess.Popen[bytes]:
        port, secret = free_port(), os.urandom(16).hex()
        url = f"http://{host}:{port}"
        self.variables |= {"AWS_ACCESS_KEY_ID": "bench", "AWS_SECRET_ACCESS_KEY": secret}
        self.variables["AWS_ENDPOINT_URL"] = url
        flags = f"-logtostderr server -dir=store -ip={host} -ip.bind={host} -volume.max=99"
        flags += " -master.telemetry=false -master.volumeSizeLimitMB=512"
        flags += f" -s3 -s3.port={port} -s3.port.grpc={free_port()} -s3.port.iceberg=0"
        for part in ("master", "volume", "filer"):
            flags += f" -{part}.port={free_port()} -{part}.port.grpc={free_port()}"
        for part, grpc, number in re.findall(r"-(\w+)\.port(\.grpc)?=(\d+)", flags):
            leftover = Path(f"/tmp/seaweedfs-{part}{grpc.replace('.', '-')}-{number}.sock")
            self.stack.callback(leftover.unlink, missing_ok=True)
        weed = self.spawn(self.options.weed, flags)
        create = f"curl -sfm 9 --noproxy * --aws-sigv4 aws:amz:us-east-1:s3 -u bench:{secret}"
        create += f" -H x-amz-content-sha256:UNSIGNED-PAYLOAD -X PUT {url}/bench"
        wait("SeaweedFS", lambda: subprocess.call(create.split()) == 0)
        return weed

    def set_store(self, is_there: bool) -> None:
        if self.weed:
            self.weed.send_signal(signal.SIGCONT if is_there else signal.SIGSTOP)
        else:
            (self.folder / "link").symlink_to("store" if is_there else "nowhere")
            (self.folder / "link").replace(self.folder / "mount")

    def launch(self, flags: str, program: Path | None = None) -> Server:
        port, program = free_port(), program or self.options.programs / "quoring"
        return Server(self.spawn(program, f"--bind 127.0.0.1 --port {port} {flags}"), port)

    def serve(self, flags: str, program: Path | None = None) -> Server:
        server = self.launch(flags, program)
        wait("a start", lambda: server.process.poll() or is_ready(server.port))
        if "--archive" in flags and not server.process.poll():
            wait("a base", lambda: server.info("archive_status") == "ok")
        return server

    def ctl(self, words: str) -> str:
        argv = [self.options.programs.absolute() / "quoring-ctl", *words.split()]
        done = subprocess.run(argv, cwd=self.folder, env=self.variables, capture_output=True)
        if done.returncode:
            sys.exit(f"quoring-ctl {words}: {(done.stdout + done.stderr).decode()}")
        return done.stdout.decode()

    def mark(self, server: Server) -> None:
        self.ctl(f"archive mark {self.archive} {time.time_ns()} --at 127.0.0.1:{server.port}")


def read(client: Client) -> Read:
    began = time.time()
    client.send([encode(b"MGET", *KEYS)])
    if not (values := client.reply()):
        raise ConnectionError
    return Read(began, [int(value or 0) for value in values], time.time())


class Cluster:
    def __init__(self, site: Site) -> None:
        members = ",".join(f"{node}=127.0.0.1:{free_port()}" for node in (1, 2, 3))
        base_s = min(60, round(site.options.minutes * 15))
        flags = f"--nodes {members} --cores 2 --shards 4 {SMALL_LOG} --election-timeout-ms 1000"
        flags += f" --archive {site.archive} --archive-base-every {base_s}s"
        flags += f" --archive-every {base_s * 1000 // 12}ms"
        self.launch = lambda at: site.launch(f"{flags} --node {at + 1} --dir node-{at}")
        self.nodes = [self.launch(at) for at in range(3)]
        self.reads: list[Read] = []
        self.leader = self.nodes[0]
        wait("a base", lambda: self.try_next() and self.leader.info("archive_status") == "ok")

    def try_next(self) -> bool:
        """Connects with the next node; whether that leads."""
        self.leader = self.nodes[(self.nodes.index(self.leader) + 1) % 3]
        self.writer, self.other = Client(self.leader.port), Client(self.leader.port)
        return self.leader.info("role") == "master" and bool(read(self.other))

    def write(self, units: int, kills: bool) -> None:
        """A pipeline, and beside it a chain of writes in which each is caused by the one before."""
        try:
            self.writer.send([b"\r\n".join([*UNIT, b""]) * units, b"ECHO over\r\n"])
            number = self.other.run("INCR", CHAIN[0].decode())
        finally:
            if kills:
                self.leader.kill()
                at = self.nodes.index(self.leader)
                self.leader = self.nodes[at] = self.launch(at)
        for key in CHAIN[1:]:
            self.other.run("SET", key.decode(), number.decode())
        replies = b""
        while not replies.endswith(b"over\r\n"):
            replies += (more := self.writer.socket.recv(1 << 16))
            if not more or b"-" in more:
                raise ConnectionError
        self.reads.append(read(self.other))


def check_second(site: Site, reads: list[Read], second: int) -> tuple[float, bool]:
    """Returns the cut's distance from the second, and whether a read saw this very state."""
    said = site.ctl(f"restore {site.archive} --to @{second} --dir restored")
    stamp = re.findall(r"state of +(\S+ \S+)Z", said)[0]
    cut = datetime.fromisoformat(stamp + "+00:00").timestamp()
    server = site.serve(f"--dir restored --cores 1 {SMALL_LOG}")
    values = read(Client(server.port)).values
    server.kill()
    shutil.rmtree(site.folder / "restored")
    before = next((it.values for it in reversed(reads) if it.ended < cut), [0] * len(KEYS))
    # The cut's time is rounded down to a millisecond.
    after = next(it.values for it in reads if it.began > cut + 0.001)
    chain, uncut_s = values[-len(CHAIN) :], ROUND_S * sum(cut < it.began < second for it in reads)
    faults = {
        "a cut of another second": cut > second or uncut_s > UNCUT_S_MAX,
        "lost a write": any(a < b for a, b in zip(values, before, strict=True)),
        "a write of later": any(a > b for a, b in zip(values, after, strict=True)),
        "half a transaction": len(set(values[: len(TOGETHER)])) > 1,
        "an effect without its cause": chain != sorted(chain, reverse=True),
    }
    if found := [fault for fault, is_found in faults.items() if is_found]:
        sys.exit(f"{said}has {found}\nbefore   {before}\nrestored {values}\nafter    {after}")
    return second - cut, values in (before, after)


def history(site: Site) -> None:
    cluster, seconds = Cluster(site), site.options.minutes * 60
    units_per_s = site.options.rate / 60 / UNIT_WRITES
    # The second leader dies with writes that the archive lacks.
    events = [(0.25, "kill"), (0.5, "away"), (0.6, "kill"), (0.7, "back"), (1, "end")]
    began, sent = time.time(), 0
    while events:
        elapsed = time.time() - began
        event = events.pop(0)[1] if elapsed >= events[0][0] * seconds else ""
        if event:
            print(f"{elapsed:5.0f} s  {event}", flush=True)
        if event in ("away", "back"):
            site.set_store(is_there=event == "back")
        units = int(min(elapsed * units_per_s - sent, units_per_s / 2))
        try:
            cluster.write(units, kills=event == "kill")
            sent += units
        except (OSError, SystemExit):
            wait("a leader", cluster.try_next)
        # Rounds must not keep step with the cuts.
        time.sleep(max(0, began + elapsed + random.uniform(0, 2 * ROUND_S) - time.time()))
    wait("a leader", cluster.try_next)
    cluster.reads.append(last := read(cluster.other))
    site.mark(cluster.leader)
    if any(node.process.poll() is not None for node in cluster.nodes):
        sys.exit("a node has ended by itself; --verbose shows why")
    for node in cluster.nodes:
        node.kill()
    said = site.ctl(f"archive verify {site.archive}")
    if "gap" in said or said.count("restorable") != 1:
        sys.exit(said)
    writes = sum(last.values)
    print(f"{writes} writes, {writes * 60 / elapsed:.0f} a minute; {len(cluster.reads)} reads")
    every = range(int(began) + 1, int(began + seconds))
    drawn = random.sample(every, min(site.options.restores, len(every)))
    ages, equal = zip(*(check_second(site, cluster.reads, it) for it in drawn), strict=True)
    print(f"no gap; {len(drawn)} seconds restored: {sum(equal)} equal a read, others lie between")
    print(f"cuts before their second: median {median(ages):.3f} s, most {max(ages):.3f} s")


def benchmark(server: Server, requests: int) -> tuple[float, float]:
    """Requests a second, and the 99th percentile in ms."""
    words = f"redis-benchmark -p {server.port} -c 50 -P 16 -n {requests} -r 100000 -d 64 -t set"
    table = subprocess.check_output([*words.split(), "--csv"], text=True)
    row = next(csv.DictReader(table.splitlines()))
    return float(row["rps"]), float(row["p99_latency_ms"])


def cost(site: Site) -> None:
    flags, turns = f"--cores {site.options.cores} --dir", site.options.turns
    plain, archived = site.serve(f"{flags} a"), site.serve(f"{flags} b --archive {site.archive}")
    warm = [benchmark(server, site.options.seconds * 4000)[0] for server in (archived, plain)]
    requests, busy_s = int(max(warm) * site.options.seconds / turns / 2), 0.0
    site.mark(archived)
    fields = ("archive_stored_bytes", "archive_entry_bytes", "archive_log_objects")
    first = {field: int(archived.info(field)) for field in fields}
    rows: dict[Server, list[tuple[float, ...]]] = {plain: [], archived: []}
    print("            SET/s    p99 ms  CPU us/SET")
    for server in ([plain, archived, archived, plain] * turns)[: 2 * turns]:
        cpu = cpu_seconds(server.process.pid)
        rate, p99 = benchmark(server, requests)
        if server is archived:
            # Its last upload counts as its CPU, and must not disturb the other server.
            site.mark(server)
            busy_s += requests / rate
        cpu = (cpu_seconds(server.process.pid) - cpu) * 1e6 / requests
        rows[server].append((rate, p99, cpu))
        name = "without" if server is plain else "with"
        print(f"{name:7} {rate:9.0f} {p99:9.2f} {cpu:9.3f}", flush=True)
    without, with_it = (map(median, zip(*row, strict=True)) for row in rows.values())
    ratios = (f"{a / b:9.3f}" for a, b in zip(with_it, without, strict=True))
    print("ratio  ", *ratios, " of the medians")
    stored, entries, objects = (int(archived.info(field)) - first[field] for field in fields)
    payload = turns * requests * (len("key:") + 12 + 64)
    print(f"a byte of keys and values: {entries / payload:.2f} bytes before compression, ", end="")
    print(f"{stored / payload:.2f} stored (all values are equal)")
    print(f"{objects / busy_s * 86400:.0f} PUTs a day, and about as many GETs, without bases")


def restore(site: Site) -> None:
    peer, keys = Path(peer_path(site.options.peer)), site.options.keys
    source = site.serve("--dir .", peer)
    client = Client(source.port, PATIENCE_S)
    client.run("CONFIG", "SET", "save", "")
    for first in range(0, keys, BATCH):
        client.run("EVAL", FILL, "0", str(first), str(min(BATCH, keys - first)))
    client.run("SAVE")
    source.kill()

    def timed_ctl(name: str, words: str) -> float:
        before = os.times()
        site.ctl(f"{name} {words}")
        _, _, user, system, seconds = (b - a for a, b in zip(before, os.times(), strict=True))
        print(f"{name:12} {seconds:6.2f} s, CPU {user + system:.2f} s")
        return seconds

    import_s = timed_ctl("import", "dump.rdb --dir data")
    debug = "--enable-debug-command yes"
    server = site.serve(f"--dir data --archive {site.archive} {debug}")
    digest = Client(server.port, PATIENCE_S).run("DEBUG", "DIGEST")
    server.kill()
    shutil.rmtree(site.folder / "data")

    def timed_start(name: str, flags: str, program: Path | None = None) -> float:
        began, server = time.monotonic(), site.serve(flags, program)
        seconds, client = time.monotonic() - began, Client(server.port, PATIENCE_S)
        print(f"{name:12} {seconds:6.2f} s, CPU {cpu_seconds(server.process.pid):.2f} s")
        is_equal = program or client.run("DEBUG", "DIGEST") == digest
        if int(client.run("DBSIZE")) != keys or not is_equal:
            sys.exit(f"{name} has other data")
        server.kill()
        return seconds

    load_s = timed_start(peer.name, "--dir .", peer)
    restore_s = timed_ctl("restore", f"{site.archive} --latest --dir restored")
    both_s = restore_s + timed_start("start", f"--dir restored {debug}")
    print(f"of the peer's time: {restore_s / load_s:.2f}, with the start {both_s / load_s:.2f}")
    print(f"the import of the peer's file: {import_s / load_s:.2f}")

    # Every twentieth key has the SHA-1 of its number.
    number = keys // 40 * 20
    value = hashlib.sha1(str(number).encode()).hexdigest()
    for name, pattern in (("one key", f"key:{number}"), ("a pattern", f"*:{number}")):
        began = time.monotonic()
        said = site.ctl(f"restore {site.archive} --latest --keys {pattern} --print")
        seconds = time.monotonic() - began
        if value not in said:
            sys.exit(f"{pattern} has another value: {said}")
        print(f"{name:12} {seconds:6.2f} s, {seconds / restore_s:.3f} of the whole restore")


def main() -> None:
    parts = {"history": history, "cost": cost, "restore": restore}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="+", choices=parts)
    parser.add_argument("--programs", type=Path, default=Path("target/release"))
    parser.add_argument("--weed", type=Path, help="the program of SeaweedFS 4.18 (conda-forge)")
    parser.add_argument("--dir", help="a folder for the data")
    parser.add_argument("--verbose", action="store_true", help="show the logs")
    parser.add_argument("--minutes", type=float, default=10, help="history: its length")
    parser.add_argument("--rate", type=int, default=1_000_000, help="history: writes a minute")
    parser.add_argument("--restores", type=int, default=50, help="history: seconds to draw")
    parser.add_argument("--seconds", type=int, default=120, help="cost: of all turns, roughly")
    parser.add_argument("--turns", type=int, default=3, help="cost: of each server")
    parser.add_argument("--cores", type=int, default=1, help="cost: of each server")
    parser.add_argument("--keys", type=int, default=5_000_000, help="restore: their number")
    parser.add_argument("--peer", default="redis-8.8", help="restore: the server to compare with")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    for part in options.parts:
        with ExitStack() as stack:
            parts[part](Site(options, stack))


if __name__ == "__main__":
    main()
