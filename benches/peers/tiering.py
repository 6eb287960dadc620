#!/usr/bin/env python3
"""Measures data of ten times `maxmemory`, beside fio and Kvrocks, and compares with the goals.

cpu         CPU time of GET and SET on resident keys, over that of `--older`
checkpoint  bytes written to value files and key files for a change of 1 % of the keys
restart     time until the first reply, over that of a server that loads all values
cold        device reads and latency of a cold GET; needs fio and an otherwise idle disk
slow        latency of hot GETs while the block layer delays reads; needs root
ycsb        YCSB C, B and A with a string as the record, and 50 clients; needs Kvrocks
space       memory and disk after three times as many random overwrites as there are keys
base        bytes that a base backup uploads after a change of `--changed-percent` of the keys

Kvrocks has no setting for direct reads. It gets the memory as block cache and write buffers, and
its tables are dropped from the page cache ten times a second. To install it:

    micromamba create -p PREFIX -c conda-forge kvrocks=2.14.0

A run needs two processors and disk space of about three times the data. `restart` also needs
memory for all the data. The servers' output goes to `tiering.log` in `--dir`.
"""

import argparse
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from math import nan
from pathlib import Path
from statistics import median, quantiles
from typing import NamedTuple

from measuring import expect_count
from page import Figures, number
from servers import Server
from tiering_rig import (
    TIMEOUT_S,
    Rig,
    await_zero,
    counter,
    device_reads,
    disk_bytes,
    evict,
    files,
    peak_resident_bytes,
    repeating,
    save,
    throttled,
)

ROWS = ["cpu", "checkpoint", "restart", "cold", "slow", "ycsb", "space", "base"]
ROUNDS = 5
CPU_ROUNDS = 41
# Small values show a fixed cost per command best.
SMALL_VALUE_BYTES = 64
READ_PERCENTS = {"C": 100, "B": 95, "A": 50}
# Filling a cache of 1 GB takes up to a million misses, so warming takes several loads' time.
WARM_UP_LOADS = 6
SLOW_READ_MS = 100
SLOW_CLIENTS = 4


class Result(NamedTuple):
    figure: str
    goal: float
    measured: float
    details: str
    is_minimum: bool = False

    def line(self, value_bytes: int) -> str:
        shown = float(f"{self.measured:.3g}")
        is_met = shown >= self.goal if self.is_minimum else shown <= self.goal
        goal = f"{'≥' if self.is_minimum else '≤'} {self.goal:g}"
        cells = [self.figure, str(value_bytes), goal, number(shown), "yes" if is_met else "no"]
        return f"| {' | '.join(cells)} | {self.details} |"


def main() -> None:
    options, began = parse_options(), time.monotonic()
    options.dir.mkdir(parents=True, exist_ok=True)
    os.sched_setaffinity(0, {1})
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    print("| figure | value bytes | goal | measured | met | details |")
    print("| --- | ---: | ---: | ---: | --- | --- |", flush=True)
    plan = []
    if "cpu" in options.rows:
        plan += [(cpu, it) for it in sorted({SMALL_VALUE_BYTES, *options.value_bytes})]
    if "base" in options.rows:
        plan += [(base_backup, it) for it in options.value_bytes]
    if set(options.rows) - {"cpu", "base"}:
        plan += [(large_data, it) for it in options.value_bytes]
    for measure, value_bytes in plan:
        for result in measure(Rig(options, value_bytes)):
            print(result.line(value_bytes), flush=True)
    print(f"\n{options.megabytes:,} MB of values; the run took {time.monotonic() - began:.0f} s.")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--programs", type=Path, default="target/release", help="directory of the binaries")
    add("--dir", type=Path, default="target/tiering", help="work directory, on the disk to measure")
    add("--megabytes", type=int, default=10_000, help="of values; maxmemory is a tenth")
    add("--value-bytes", type=int, nargs="+", default=[1000, 4000])
    add("--seconds", type=float, default=10, help="duration of a load")
    add("--changed-percent", type=int, default=2, help="for `base`")
    add("--rows", nargs="+", choices=ROWS, default=ROWS)
    add("--older", type=Path, help="server for `cpu` to compare with; default: tiering off")
    add("--kvrocks", default="kvrocks", help="the peer's program")
    add("--kvrocks-workers", type=int, default=8, help="each blocks during a read or sync")
    add("--flags", default="", help="more flags for Quoring, as in --flags='--io epoll'")
    add("--port", type=int, default=0, help="first of three ports; default: any free ones")
    options = parser.parse_args()
    needed = [options.older, *(options.programs / f"quoring{it}" for it in ("", "-bench", "-ctl"))]
    needed += ["fio"] * ("cold" in options.rows) + [options.kvrocks] * ("ycsb" in options.rows)
    for program in filter(None, needed):
        if not shutil.which(program):
            parser.error(f"cannot find the program {program}")
    if "slow" in options.rows and os.geteuid() != 0:
        parser.error("the row `slow` needs root")
    return options


def plain(rig: Rig, program: Path | None = None) -> list[object]:
    return [program or rig.options.programs / "quoring", "--cores", 1, *rig.options.flags.split()]


def tiered(rig: Rig) -> list[object]:
    return [*plain(rig), "--tiering", "yes", "--maxmemory", rig.memory_bytes]


def cpu(rig: Rig) -> Iterator[Result]:
    def cpu_us(server: Server, read_percent: int) -> float:
        before, seconds = server.cpu_seconds(), max(rig.seconds / 2 / CPU_ROUNDS, 0.1)
        # The server also counts the commands that are in flight when the load ends.
        count = counter(server, "total_commands_processed")
        load = partial(rig.bench, server, rig.hot_count)
        try:
            load(seconds, "-c 2 -P 128", read_percent)
        except subprocess.CalledProcessError:
            # A load without any reply fails, and one slow sync can outlast a round.
            load(2, "-c 2 -P 128", read_percent)
        done = counter(server, "total_commands_processed") - count
        return 1e6 * (server.cpu_seconds() - before) / done

    lines = {"tiering off": plain(rig), "tiering on": tiered(rig)}
    base = "the older server" if rig.options.older else "tiering off"
    lines[base] = plain(rig, rig.options.older)
    with ExitStack() as stack:
        servers = {}
        for index, (name, line) in enumerate(lines.items()):
            # One server's checkpoint would run during another's round.
            line += ["--checkpoint-log-bytes", "64gb"]
            folder = stack.enter_context(rig.folder())
            servers[name] = stack.enter_context(rig.serve(line, folder, index))
            rig.write(servers[name], range(rig.hot_count))
        for command, read_percent in (("GET", 100), ("SET", 0)):
            us: dict[str, list[float]] = {name: [] for name in servers}
            for _ in range(CPU_ROUNDS):
                for name in random.sample(list(servers), len(servers)):
                    us[name].append(cpu_us(servers[name], read_percent))
            for name, goal in (("tiering off", 1.02), ("tiering on", 1.1)):
                if name == base:
                    continue
                # Ratios within a round cancel drift.
                ratios = [own / other for own, other in zip(us[name], us[base], strict=True)]
                low, middle, high = quantiles(ratios)
                # The 95 % interval of a median, as in a notched box plot.
                error = 1.57 * (high - low) / CPU_ROUNDS**0.5
                details = f"±{error:.3f}; {number(median(us[name]))} µs"
                yield Result(f"CPU of hot {command}: {name}, over {base}", goal, middle, details)


def large_data(rig: Rig) -> Iterator[Result]:
    """The rows share one fill. Only one copy of the data is on the disk at a time."""
    rows = rig.options.rows
    loading_s = time_loading(rig) if "restart" in rows else nan
    peer = kvrocks(rig) if "ycsb" in rows else {}
    with rig.folder() as folder:
        with rig.serve(tiered(rig), folder) as server:
            rig.write(server, range(rig.key_count))
            save(server)
            if "checkpoint" in rows:
                yield checkpoint(rig, server, folder)
            fill_peak_bytes = peak_resident_bytes(server)
        # The restart also makes the values cold for the next rows.
        evict(folder)
        began = time.monotonic()
        with rig.serve(tiered(rig), folder) as server:
            expect_count(server, "DBSIZE", rig.key_count)
            if "restart" in rows:
                took_s = time.monotonic() - began
                yield ratio("restart, over loading into memory", 0.25, took_s, loading_s, "s")
            if "cold" in rows:
                yield from cold(rig, server, folder / "values")
            if "slow" in rows:
                yield slow(rig, server, folder / "values")
            if "ycsb" in rows:
                for name, own in ycsb(rig, server, folder).items():
                    details = f"{describe(own)}; Kvrocks {describe(peer[name])}"
                    gain = own["per_second"] / peer[name]["per_second"]
                    yield Result(f"YCSB {name}, over Kvrocks", 2, gain, details, is_minimum=True)
            if "space" in rows:
                yield from space(rig, server, folder, fill_peak_bytes)


def time_loading(rig: Rig) -> float:
    """Seconds to start from a checkpoint that holds all values."""
    with rig.folder() as folder:
        # A fill by commands would leave a log as large as the data, which startup reads too.
        rig.import_into(folder / "data")
        evict(folder)
        began = time.monotonic()
        with rig.serve(plain(rig), folder / "data") as server:
            expect_count(server, "DBSIZE", rig.key_count)
            return time.monotonic() - began


def kvrocks(rig: Rig) -> dict[str, Figures]:
    memory_mib = rig.memory_bytes >> 20
    buffer_mib = max(memory_mib // 16, 1)
    settings = {
        "block_cache_size": max(memory_mib - 2 * buffer_mib, 1),
        "write_buffer_size": buffer_mib,
        "max_write_buffer_number": 2,
        # The default of 16 KiB would fill the cache with the neighbors of hot values.
        "block_size": 4096,
        "compression": "no",
        # By default, 16 GB of old log are kept for replicas.
        "wal_ttl_seconds": 0,
        "wal_size_limit_mb": 0,
    }
    line = [rig.options.kvrocks, "--workers", rig.options.kvrocks_workers]
    for name, value in settings.items():
        line += [f"--rocksdb.{name}", value]
    busy = ("num_running_flushes", "num_running_compactions", "compaction_pending")
    with rig.folder() as folder:
        # The fill is not measured, so it needs no syncs.
        with rig.serve(line, folder) as server:
            rig.fill_with_mset(server)
        with rig.serve([*line, "--rocksdb.write_options.sync", "yes"], folder) as server:
            await_zero(server, *busy)
            evict(folder)
            with repeating(0.1, partial(evict, folder, ".sst")):
                return ycsb(rig, server, folder)


def ycsb(rig: Rig, server: Server, folder: Path) -> dict[str, Figures]:
    flags, found = "-c 50 --distribution zipfian", {}
    rig.bench(server, rig.key_count, WARM_UP_LOADS * rig.seconds, f"{flags} -P 4")
    for name, read_percent in READ_PERCENTS.items():
        before = device_reads(folder)
        own = found[name] = rig.bench(server, rig.key_count, rig.seconds, flags, read_percent)
        own["reads"] = (device_reads(folder) - before) / own["done"]
        own["megabytes"] = peak_resident_bytes(server) / 1e6
    return found


def describe(load: Figures) -> str:
    text = "{per_second}/s, p99 {p99_us} µs, {reads} reads each, {megabytes} MB resident"
    return text.format_map({name: number(figure) for name, figure in load.items()})


def checkpoint(rig: Rig, server: Server, folder: Path) -> Result:
    # Values that spill before SAVE count too.
    before, began = counter(server, "tiered_written_bytes"), time.time()
    rig.write(server, random.sample(range(rig.key_count), rig.key_count // 100))
    save(server)
    values = counter(server, "tiered_written_bytes") - before
    keys = sum(it.st_size for it in files(folder / "checkpoints").values() if it.st_mtime > began)
    details = f"value files {number(values / 1e6)} MB, key files {number(keys / 1e6)} MB"
    figure = "checkpoint after 1 % has changed, over the data"
    return Result(figure, 0.1, (values + keys) / rig.data_bytes, details)


def cold(rig: Rig, server: Server, values: Path) -> Iterator[Result]:
    seconds, rounds = rig.seconds / 2 / ROUNDS, []
    reads = misses = done = 0.0
    for _ in range(ROUNDS):
        reads_before, misses_before = device_reads(values), counter(server, "tiered_ram_misses")
        load = rig.bench(server, rig.key_count, seconds, "-c 1")
        reads += device_reads(values) - reads_before
        misses += counter(server, "tiered_ram_misses") - misses_before
        done += load["done"]
        hot = rig.bench(server, 1, seconds, "-c 1")
        rounds.append((load["p50_us"], hot["p50_us"], rig.fio_us(values, seconds)))
    details = f"{reads:,.0f} reads; {misses:,.0f} of {done:,.0f} GETs were cold"
    yield Result("cold GET: device reads", 1, reads / (misses or nan), details)
    cold_us, hot_us, fio_us = map(median, zip(*rounds, strict=True))
    details = f"cold {number(cold_us)} µs, fio {number(fio_us)} µs, hot {number(hot_us)} µs"
    measured = cold_us / (fio_us + hot_us) if misses > 0.8 * done else nan
    yield Result("cold GET: median, over fio's plus a hot GET", 1.3, measured, details)


def slow(rig: Rig, server: Server, values: Path) -> Result:
    """By Little's law, N clients that share 10 N reads a second wait 100 ms for each."""
    seconds, rounds, hot_count = max(rig.seconds / ROUNDS, 1), [], min(rig.hot_count, 100)
    # The loop is open, because a closed one would count a stall as a single slow request.
    hot = partial(rig.bench, server, hot_count, seconds, "-c 4 --rate 5000")
    hot()
    for _ in range(ROUNDS):
        without = hot()
        limit = SLOW_CLIENTS * 1000 // SLOW_READ_MS
        with throttled(server.pid, values, limit), ThreadPoolExecutor() as pool:
            task = pool.submit(rig.bench, server, rig.key_count, seconds, f"-c {SLOW_CLIENTS}")
            during, waited_ms = hot(), task.result()["p50_us"] / 1000
        rounds.append((during["p50_us"], without["p50_us"], during["p99_us"], waited_ms))
    during_us, without_us, p99_us, cold_ms = map(median, zip(*rounds, strict=True))
    details = f"{number(during_us)} over {number(without_us)} µs; p99 {number(p99_us)} µs; "
    details += f"a cold GET took {number(cold_ms)} ms"
    measured = during_us / without_us if cold_ms > 0.8 * SLOW_READ_MS else nan
    figure = f"median of hot GETs while reads take {SLOW_READ_MS} ms, over without"
    return Result(figure, 1.2, measured, details)


def space(rig: Rig, server: Server, folder: Path, fill_peak_bytes: int) -> Iterator[Result]:
    sizes: list[int] = []
    before, began = counter(server, "tiered_written_bytes"), time.monotonic()
    with repeating(1, lambda: sizes.append(disk_bytes(folder))):
        # Overwrites in the order of the fill would empty whole files, and need no cleaning.
        rig.write(server, (random.randrange(rig.key_count) for _ in range(3 * rig.key_count)))
    sizes.append(disk_bytes(folder))
    expect_count(server, "DBSIZE", rig.key_count)
    peak_mb = max(fill_peak_bytes, peak_resident_bytes(server)) / 1e6
    yield ratio("peak resident memory, over maxmemory", 1.2, peak_mb, rig.memory_bytes / 1e6, "MB")
    parts = {
        "peak": max(sizes),
        "value files": counter(server, "tiered_file_bytes"),
        "garbage": counter(server, "tiered_garbage_bytes"),
        "written to value files": counter(server, "tiered_written_bytes") - before,
    }
    details = ", ".join(f"{name} {number(it / rig.data_bytes)}" for name, it in parts.items())
    details += f"; {number(time.monotonic() - began)} s"
    figure = "disk after three overwrites, over the data"
    yield Result(figure, 2.2, sizes[-1] / rig.data_bytes, details)


def base_backup(rig: Rig) -> Iterator[Result]:
    def uploaded_mb(base_count: int) -> float:
        deadline = time.monotonic() + TIMEOUT_S
        while not counter(server, "archive_bases") >= base_count:
            if time.monotonic() > deadline:
                raise SystemExit(f"the archive has no base after {TIMEOUT_S} s")
            # An idle server makes only one cut a minute.
            server.client.run("INCR", "clock")
            time.sleep(0.2)
        return disk_bytes(archive / "base") / 1e6

    percent = rig.options.changed_percent
    with rig.folder() as folder, rig.folder() as archive:
        with rig.serve(tiered(rig), folder) as server:
            rig.write(server, range(rig.key_count))
            save(server)
        with rig.serve([*tiered(rig), "--archive", archive], folder) as server:
            first_mb = uploaded_mb(1)
            rig.write(server, random.sample(range(rig.key_count), rig.key_count * percent // 100))
            ctl = [rig.options.programs / "quoring-ctl", "archive"]
            at = ["--at", f"127.0.0.1:{server.port}"]
            subprocess.check_output([*ctl, "mark", archive, "changed", *at], timeout=TIMEOUT_S)
            server.client.run("CONFIG", "SET", "archive-base-every", "1s")
            second_mb = uploaded_mb(2) - first_mb
            subprocess.check_output([*ctl, "rehearse", *at], timeout=TIMEOUT_S)
    figure = f"base backup after {percent} % has changed, over the first"
    yield ratio(figure, 0.025 * percent, second_mb, first_mb, "MB")


def ratio(figure: str, goal: float, own: float, base: float, unit: str) -> Result:
    return Result(figure, goal, own / base, f"{number(own)} over {number(base)} {unit}")


if __name__ == "__main__":
    main()
