"""The sections of the performance page that need a special volume or network. They need root.

A file system on a loop device in memory stands in for a drive with power-loss protection. It also
keeps a virtual machine's host from pausing the guest for its disk.
"""

import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median

from measuring import (
    KEYS,
    SET,
    VALKEY,
    Section,
    fill,
    leader_of,
    load,
    pinned,
    start_cluster,
    start_nodes,
)
from page import OWN, Figures, Row
from regions import Network, host
from servers import Server, await_ready, spawn

IOPS = 3_000
CORES = {"1 core": 1, "2 cores": 2, "16 cores": 16}
MIX = Path(__file__).with_name("zones.toml")


def run(*words: object) -> str:
    return subprocess.check_output(list(map(str, words)), text=True).strip()


def in_memory(section: Section, is_warm: bool = False) -> Section:
    """The same section, with the servers' data on a new volume in memory."""
    stack = section.stack
    image, folder = (
        Path(stack.enter_context(tempfile.TemporaryDirectory(dir=it))) for it in ("/dev/shm", None)
    )
    if is_warm:
        # A virtual machine's first use of a page may take a millisecond.
        run("dd", "if=/dev/zero", f"of={image / 'volume'}", "bs=1M", "count=3072", "status=none")
    else:
        run("truncate", "--size", "12G", image / "volume")
    device = run("losetup", "--show", "--find", image / "volume")
    stack.callback(run, "losetup", "--detach", device)
    mode = Path("/sys/block", Path(device).name, "queue/write_cache")
    stack.callback(mode.write_text, mode.read_text())
    mode.write_text("write through")
    run("mkfs.ext4", "-q", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0", device)
    run("mount", device, folder)
    stack.callback(run, "umount", folder)
    return replace(section, folder=folder)


def device_of(section: Section) -> str:
    number = os.stat(section.folder or section.options.dir).st_dev
    return f"{os.major(number)}:{os.minor(number)}"


def limit_iops(section: Section) -> Path:
    """Makes a control group with a budget of writes. Returns the file that takes process ids."""
    root, has_v1 = Path("/sys/fs/cgroup"), Path("/sys/fs/cgroup/blkio").exists()
    group = Path(tempfile.mkdtemp(prefix="quoring-", dir=root / "blkio" if has_v1 else root))
    section.stack.callback(group.rmdir)
    name, prefix = ("blkio.throttle.write_iops_device", "") if has_v1 else ("io.max", "wiops=")
    (group / name).write_text(f"{device_of(section)} {prefix}{IOPS}")
    return group / "cgroup.procs"


def device_writes(section: Section) -> int:
    return int(Path("/sys/dev/block", device_of(section), "stat").read_text().split()[4])


def with_writes(section: Section, requests: int, server: Server) -> Figures:
    before = device_writes(section)
    figures = load(requests, f"-P 1 {SET}", server)
    return {**figures, "writes": (device_writes(section) - before) / requests}


def volumes(section: Section) -> Iterator[Row]:
    fast, requests = in_memory(section), section.scaled(20_000)
    group, servers, places = limit_iops(fast), {}, {}
    kinds = {"the disk": section, "in memory": fast, f"{IOPS:,} IOPS": fast}
    for kind, place in kinds.items():
        for label, cores in CORES.items():
            server = servers[f"{kind}/{label}"] = place.start(OWN, True, f"--cores {cores}")
            places[server.port] = place
            if "IOPS" in kind:
                group.write_text(str(server.pid))
    found = section.compare(servers, lambda it: with_writes(places[it.port], requests, it), 7)
    for figure, unit in (("rate", "requests/s"), ("writes", "device writes per request")):
        for kind in kinds:
            yield Row(f"{kind}, {unit}", {it: found[figure][f"{kind}/{it}"] for it in CORES})


def cluster_cores(section: Section) -> Iterator[Row]:
    fast, requests = in_memory(section), section.scaled(15_000)
    clusters = {
        label: start_cluster(fast, cores, "0")[1]
        for label, cores in (("1 core", 1), ("8 cores", 8))
    }
    by_load = [*pinned("0"), fast.options.programs / "quoring", "--cores-max", 8, "--dir"]
    clusters["`cores-max 8`"] = start_nodes(fast, lambda: [*by_load, fast.new_directory()])[1]

    def work(leader: Server) -> Figures:
        nodes = next(it for it in clusters.values() if leader in it)
        before = sum(node.cpu_seconds() for node in nodes)
        figures = with_writes(fast, requests, leader)
        return {**figures, "cpu": 1e6 * (sum(it.cpu_seconds() for it in nodes) - before) / requests}

    found = section.compare({label: leader_of(nodes) for label, nodes in clusters.items()}, work)
    yield Row("CPU of all nodes, µs per request", found["cpu"])
    yield Row("device writes per request", found["writes"])


def checkpoints(section: Section) -> Iterator[Row]:
    server = in_memory(section, True).start(OWN, True, "--checkpoint-log-bytes 1gb")
    fill(server, section.scaled(2 * KEYS))
    measure = partial(section.bench, f"127.0.0.1:{server.port}")
    flags = f"-w set --no-load --rate {measure('-w set')['SET']['rate'] / 2:.0f}"
    results: dict[str, list[Figures]] = {"otherwise": [], "during a checkpoint": []}
    for _ in section.rounds(7):
        results["otherwise"].append(measure(flags)["SET"])
        server.client.run("BGSAVE")
        results["during a checkpoint"].append(measure(flags)["SET"])
        while b"rdb_bgsave_in_progress:1" in server.client.run("INFO", "persistence"):
            time.sleep(0.05)
    for kind in ("p50", "p99"):
        figures = {name: median(it[kind] for it in own) for name, own in results.items()}
        yield Row(f"{kind}, µs", figures)


def latency(section: Section) -> Iterator[Row]:
    fast = in_memory(section, True)
    servers = fast.start_all(True) | {"control": fast.start(VALKEY, False)}

    def work(rate: int, server: Server) -> Figures:
        flags = f"-w set -P 16 --keys 10000 --rate {rate}"
        return {"p99": section.bench(f"127.0.0.1:{server.port}", flags)["SET"]["p99"] / 1e3}

    for rate in (10_000, 20_000, 40_000, 80_000):
        yield Row(f"{rate:,}/s", section.compare(servers, partial(work, rate))["p99"])


def zones(section: Section) -> Iterator[Row]:
    fast, network, nodes = in_memory(section, True), Network(1), []
    members = ",".join(f"{zone + 1}={host(zone)}:16379" for zone in range(3))
    flags = ["--protected-mode", "no", "--cluster-token", os.urandom(16).hex()]
    flags += ["--nodes", members, "--node"]
    for zone in range(3):
        network.enter(zone)
        line = [*fast.command(OWN, True, "0,1"), *flags, zone + 1]
        nodes.append(spawn(section.stack, line, host(zone)))
    for zone, node in enumerate(nodes):
        network.enter(zone)
        if await_ready(*node).client.run("ROLE")[0] == b"master":
            break
    for rate in (5_000, 10_000, 20_000):
        flags_of_load = f"-w {MIX} --rate {rate}"
        runs = [
            section.bench(f"127.0.0.1:{node[1]}", flags_of_load, "0,1") for _ in section.rounds(5)
        ]
        columns = [(name, kind) for name in ("SET", "GET") for kind in ("p50", "p90")]
        yield Row(
            f"{rate:,}/s",
            {f"{a} {b}": median(it[a][b] for it in runs) / 1e3 for a, b in columns},
        )
