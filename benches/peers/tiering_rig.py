"""Servers, loads and disk controls for `tiering.py`. Servers use processor 0, and clients 1."""

import argparse
import csv
import itertools
import json
import os
import random
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from hits import Client, encode, free_port, key
from measuring import pinned
from page import Figures
from servers import Server

TIMEOUT_S = 900
KEY_BYTES = 16
PAGE_BYTES = 4096
BATCH_BYTES = 1 << 20
BATCHES_IN_FLIGHT = 4
FREE_BYTES_MIN = 2 << 30
# fio takes at most 4,096 characters of file names.
FIO_FILES_MAX = 40


@dataclass
class Rig:
    """A data set, and the means to serve and load it."""

    options: argparse.Namespace
    value_bytes: int

    def __post_init__(self) -> None:
        self.key_count: int = self.options.megabytes * 10**6 // self.value_bytes
        self.data_bytes = self.key_count * (KEY_BYTES + self.value_bytes)
        self.memory_bytes: int = self.options.megabytes * 10**5
        self.hot_count = min(self.key_count // 100, 100_000)
        self.seconds: float = self.options.seconds

    @contextmanager
    def folder(self) -> Iterator[Path]:
        with tempfile.TemporaryDirectory(prefix="tiering-", dir=self.options.dir) as name:
            yield Path(name).resolve()

    @contextmanager
    def serve(self, words: list[object], folder: Path, index: int = 0) -> Iterator[Server]:
        """Yields once the data is loaded, and kills the server afterwards."""
        port = self.options.port + index if self.options.port else free_port()
        line = [*pinned("0"), *words, "--dir", folder, "--bind", "127.0.0.1", "--port", port]
        log = self.options.dir / "tiering.log"
        with ExitStack() as stack:
            out = stack.enter_context(log.open("a"))
            process = subprocess.Popen(list(map(str, line)), stdout=out, stderr=out)
            stack.callback(process.wait)
            stack.callback(process.kill)
            deadline = time.monotonic() + TIMEOUT_S
            while not (client := connect(port)):
                if process.poll() is not None or time.monotonic() > deadline:
                    raise SystemExit(f"{words[0]} did not start: see {log}")
                time.sleep(0.005)
            if counter(server := Server(process.pid, port, client), "process_id") != process.pid:
                raise SystemExit(f"another server uses port {port}")
            yield server

    def write(self, server: Server, numbers: Iterable[int]) -> None:
        """Sets each key to new random bytes."""
        size, rest = self.value_bytes, iter(numbers)
        form = b"*3\r\n$3\r\nSET\r\n$%d\r\n%%s\r\n$%d\r\n%%s\r\n" % (KEY_BYTES, size)
        pending: list[int] = []
        while batch := list(itertools.islice(rest, max(BATCH_BYTES // size, 1))):
            if shutil.disk_usage(self.options.dir).free < FREE_BYTES_MIN:
                raise SystemExit(f"the disk of {self.options.dir} is almost full")
            pool = os.urandom(size * len(batch))
            places = zip(batch, itertools.count(0, size))
            server.client.send([form % (key(it), pool[at : at + size]) for it, at in places])
            pending.append(len(batch))
            if len(pending) == BATCHES_IN_FLIGHT:
                expect_ok(server, pending.pop(0))
        expect_ok(server, sum(pending))

    def fill_with_mset(self, server: Server) -> None:
        """Kvrocks writes its log once per command, so SET would fill it slowly."""
        step = max(BATCH_BYTES // self.value_bytes, 1)
        for first in range(0, self.key_count, step):
            numbers = range(first, min(first + step, self.key_count))
            words = (word for it in numbers for word in (key(it), os.urandom(self.value_bytes)))
            server.client.send([encode(b"MSET", *words)])
            expect_ok(server, min(first, 1))
        expect_ok(server, 1)

    def import_into(self, folder: Path) -> None:
        """Creates a data directory from an RDB file. It has a checkpoint and an empty log."""
        length = b"\x80" + self.value_bytes.to_bytes(4, "big")
        with tempfile.NamedTemporaryFile(buffering=BATCH_BYTES, dir=self.options.dir) as file:
            file.write(b"REDIS0009\xfe\0")
            file.writelines(
                b"\0%c%s%s%s" % (KEY_BYTES, key(it), length, os.urandom(self.value_bytes))
                for it in range(self.key_count)
            )
            # A checksum of zero is not verified.
            file.write(b"\xff" + bytes(8))
            file.flush()
            words = [self.options.programs / "quoring-ctl", "import", file.name, "--dir", folder]
            subprocess.check_output([*words, "--shards", "1"], timeout=TIMEOUT_S)

    def bench(
        self, server: Server, key_count: int, seconds: float, flags: str, read_percent: int = 100
    ) -> Figures:
        """Runs GET and SET on the first keys. Any error or missing key ends the benchmark."""
        mix = {"GET <key>": read_percent, "SET <key> <random>": 100 - read_percent}
        parts = [f'[[operation]]\ncommand = "{a}"\nweight = {b}\n' for a, b in mix.items() if b]
        with tempfile.TemporaryDirectory() as name:
            workload, results = Path(name, "mix.toml"), Path(name, "results.csv")
            workload.write_text("".join(parts))
            words = [self.options.programs / "quoring-bench", "-q", "-w", workload, *flags.split()]
            words += ["--at", f"127.0.0.1:{server.port}", "--prefix", "key:", "--keys", key_count]
            words += ["--value-size", self.value_bytes, "--csv", results]
            # A repeated seed would ask for the keys that the previous load left in memory.
            words += ["--seed", random.getrandbits(63), "-d", f"{seconds:f}", "--warm-up", 0]
            subprocess.check_output(list(map(str, words)), timeout=seconds + TIMEOUT_S)
            rows = csv.DictReader(results.read_text().splitlines())
            total = max(rows, key=lambda it: int(it["done"]))
        if int(total["errors"]) or int(total["misses"]):
            raise SystemExit(f"{total['errors']} errors and {total['misses']} missing keys")
        return {it: float(total[it]) for it in ("done", "per_second", "p50_us", "p99_us")}

    def fio_us(self, folder: Path, seconds: float) -> float:
        """The median time of a direct read from the folder's files, in whole pages for a value."""
        size = -(-self.value_bytes // PAGE_BYTES) * PAGE_BYTES
        paths = [it for it, stat in files(folder).items() if stat.st_size >= size]
        paths = random.sample(paths, min(len(paths), FIO_FILES_MAX))
        names = ":".join(str(it.relative_to(folder)) for it in paths)
        words = [*pinned("0"), "fio", "--readonly", "--output-format=json", "--name=cold"]
        words += ["--rw=randread", "--direct=1", "--ioengine=psync", "--randrepeat=0"]
        words += ["--norandommap", "--allow_file_create=0", f"--bs={size}", f"--filename={names}"]
        words += ["--time_based", f"--runtime={seconds * 1000:.0f}ms"]
        output = subprocess.check_output(list(map(str, words)), cwd=folder, timeout=TIMEOUT_S)
        times_ns = json.loads(output)["jobs"][0]["read"]["clat_ns"]["percentile"]
        return float(times_ns["50.000000"]) / 1000


def connect(port: int) -> Client | None:
    # The client raises SystemExit for -LOADING.
    with suppress(ConnectionError, SystemExit):
        client = Client(port, TIMEOUT_S)
        if client.run("EXISTS", "probe"):
            return client
    return None


def expect_ok(server: Server, count: int) -> None:
    for _ in range(count):
        if (line := server.client.reader.readline()) != b"+OK\r\n":
            raise SystemExit(f"SET returned {line!r}")


def counter(server: Server, name: str) -> float:
    """A field of INFO, or NaN if the server lacks it."""
    for section in ("stats", "server", "tiering", "persistence", "archive", "rocksdb"):
        for line in server.client.run("INFO", section).decode().splitlines():
            if line.startswith(f"{name}:"):
                return float(line.split(":")[1])
    return float("nan")


def await_zero(server: Server, *names: str) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while any(counter(server, it) > 0 for it in names):
        if time.monotonic() > deadline:
            raise SystemExit(f"{' or '.join(names)} stayed above 0 for {TIMEOUT_S} s")
        time.sleep(0.1)


def save(server: Server) -> None:
    await_zero(server, "rdb_bgsave_in_progress")
    if server.client.run("SAVE") != b"OK":
        raise SystemExit("the server disconnected during SAVE")


def peak_resident_bytes(server: Server) -> int:
    return 1024 * int(Path(f"/proc/{server.pid}/status").read_text().split("VmHWM:")[1].split()[0])


def files(folder: Path) -> dict[Path, os.stat_result]:
    found = {}
    for parent, _, names in os.walk(folder, followlinks=True):
        for path in (Path(parent, it) for it in names):
            with suppress(FileNotFoundError):
                found[path] = path.stat()
    return found


def disk_bytes(folder: Path) -> int:
    return 512 * sum({it.st_ino: it.st_blocks for it in files(folder).values()}.values())


def evict(folder: Path, suffix: str = "") -> None:
    """Drops the clean pages of the folder's files from the page cache."""
    for path in files(folder):
        if path.name.endswith(suffix) and path.is_file():
            with suppress(FileNotFoundError), path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@contextmanager
def repeating(interval_s: float, act: Callable[[], None]) -> Iterator[None]:
    def repeat() -> None:
        while not ended.wait(interval_s):
            act()

    ended = threading.Event()
    with ThreadPoolExecutor() as pool:
        task = pool.submit(repeat)
        try:
            yield
        finally:
            ended.set()
        task.result()


def device(folder: Path) -> Path:
    """The folder's disk in sysfs."""
    number = folder.stat().st_dev
    path = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    return path.parent if (path / "partition").exists() else path


def device_reads(folder: Path) -> int:
    """Counts the reads of all processes."""
    return int((device(folder) / "stat").read_text().split()[0])


@contextmanager
def throttled(pid: int, folder: Path, reads_per_second: int) -> Iterator[None]:
    """Makes the block layer hold back the process's reads from the folder's disk. Needs root."""
    root, controller, name, prefix = Path("/sys/fs/cgroup"), "", "io.max", "riops="
    if (root / "blkio").exists():
        controller, name, prefix = "blkio", "blkio.throttle.read_iops_device", ""
    groups = dict(it.split(":", 2)[1:] for it in Path(f"/proc/{pid}/cgroup").read_text().split())
    home = root / controller / groups[controller].lstrip("/")
    group = Path(tempfile.mkdtemp(prefix="quoring-", dir=root / controller))
    try:
        number = (device(folder) / "dev").read_text().strip()
        (group / name).write_text(f"{number} {prefix}{reads_per_second}")
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        with suppress(ProcessLookupError):
            (home / "cgroup.procs").write_text(str(pid))
        group.rmdir()
