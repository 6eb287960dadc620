#!/usr/bin/env python3
"""Three regions in network namespaces, joined by a router that delays packets. It needs root.

switches: two clusters of three take turns under bank transfers. SeaweedFS is in the third region.
cost: the CPU of a write at a primary and at its standby.
voters: one cluster with a node in each region.
"""

import argparse
import ctypes
import fcntl
import itertools
import os
import random
import re
import select
import signal
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from statistics import median
from threading import Event, Thread

from archive import Server, Site, free_port, wait
from hits import Client, encode
from servers import cpu_seconds

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNET, TUNSETIFF, TUN_WITHOUT_HEADER = 0x40000000, 0x400454CA, 0x1001
ACCOUNTS = [f"account:{number}" for number in range(16)]
STORE = 2


def host(region: int) -> str:
    return f"192.0.2.{region + 1}"


def check(holds: object, what: str) -> None:
    if not holds:
        sys.exit(f"FAILED: {what}")


class Network:
    """The namespaces have no names and no other links, and end with their processes."""

    def __init__(self, round_trip_ms: int) -> None:
        self.spaces: list[int] = []
        self.devices: list[int] = []
        # Packets from the first region of a pair to the second are dropped.
        self.cuts: set[tuple[int, int]] = set()
        for region in range(3):
            check(LIBC.unshare(CLONE_NEWNET) == 0, "a network namespace needs root")
            self.spaces.append(os.open("/proc/thread-self/ns/net", os.O_RDONLY))
            self.devices.append(os.open("/dev/net/tun", os.O_RDWR))
            fcntl.ioctl(
                self.devices[-1], TUNSETIFF, struct.pack("16sH22x", b"wan", TUN_WITHOUT_HEADER)
            )
            setup = f"link set lo up\naddr add {host(region)}/24 dev wan\nlink set wan up mtu 9000"
            subprocess.run(["ip", "-batch", "-"], input=setup, text=True, check=True)
        Thread(target=self.route, args=(round_trip_ms / 2000,), daemon=True).start()

    def enter(self, region: int) -> None:
        check(LIBC.setns(self.spaces[region], CLONE_NEWNET) == 0, "setns")

    def route(self, delay_s: float) -> None:
        packets: deque[tuple[float, bytes]] = deque()
        while True:
            pause_s = max(0, packets[0][0] - time.monotonic()) if packets else None
            for device in select.select(self.devices, [], [], pause_s)[0]:
                packet = os.read(device, 1 << 16)
                is_routed = packet[0] >> 4 == 4 and 1 <= packet[19] <= 3
                if is_routed and (self.devices.index(device), packet[19] - 1) not in self.cuts:
                    packets.append((time.monotonic() + delay_s, packet))
            while packets and packets[0][0] <= time.monotonic():
                packet = packets.popleft()[1]
                os.write(self.devices[packet[19] - 1], packet)


def launch(site: Site, flags: str) -> Server:
    port = free_port()
    flags += f" --bind 0.0.0.0 --protected-mode no --port {port} --dir {port} --cores 1 --shards 4"
    flags += " --log-segment-bytes 4mb --election-timeout-ms 1000"
    return Server(site.spawn(site.options.programs / "quoring", flags), port)


class Cluster:
    def __init__(self, site: Site, network: Network, primary: "Cluster | None") -> None:
        self.network = network
        self.region: int = 1 - primary.region if primary else 0
        self.archive = f"{site.archive}-{time.time_ns()}"
        members = ",".join(f"{node}=127.0.0.1:{free_port()}" for node in (1, 2, 3))
        flags = f"--nodes {members} --archive {self.archive} --archive-every 1s"
        flags += f" --standby-of {primary.archive}" if primary else ""
        network.enter(self.region)
        self.nodes = [launch(site, f"{flags} --node {node}") for node in (1, 2, 3)]
        self.address = f"{host(self.region)}:{self.nodes[0].port}"
        wait("a base", lambda: "ok" in self.info("archive_status") and self.read())

    def info(self, field: str) -> list[str]:
        self.network.enter(self.region)
        return [node.info(field) for node in self.nodes]

    def connect(self) -> Client:
        self.network.enter(self.region)
        return Client(self.nodes[0].port)

    def read(self) -> list[int]:
        return balances(self.connect())


def balances(client: Client) -> list[int]:
    """The number of transfers, then the accounts."""
    return [int(value or 0) for value in client.run("MGET", "count", *ACCOUNTS)]


@contextmanager
def transfers(*clusters: Cluster) -> Iterator[list[tuple[float, int]]]:
    """Writes to whichever takes writes. Yields the time and count of each acknowledgement."""
    done: list[tuple[float, int]] = []
    stop, rng = Event(), random.Random(1)

    def run() -> None:
        turns = itertools.cycle(clusters)
        while not stop.wait(0.01):
            with suppress(OSError, SystemExit, IndexError):
                client = next(turns).connect()
                while not stop.wait(0.005):
                    (a, b), n = rng.sample(ACCOUNTS, 2), rng.randrange(100)
                    lines = f"MULTI;INCR count;DECRBY {a} {n};INCRBY {b} {n};EXEC".split(";")
                    client.send([encode(*line.encode().split()) for line in lines])
                    count = int([client.reply() for _ in lines][-1][0])
                    done.append((time.monotonic(), count))

    thread = Thread(target=run)
    thread.start()
    try:
        yield done
    finally:
        stop.set()
        thread.join()


def report(name: str, values: list[float]) -> None:
    print(f"{name}: median {median(values):.2f}, worst {max(values):.2f} of {len(values)}")


def planned(site: Site, old: Cluster, new: Cluster) -> float:
    with transfers(old, new) as done:
        wait("a transfer", lambda: done)
        new.network.enter(new.region)
        site.ctl(f"promote --at {new.address} --primary {old.address}")
        before = len(done)
        wait("transfers at the new primary", lambda: len(done) > before + 50)
    count, *accounts = new.read()
    check(all(a[1] < b[1] for a, b in itertools.pairwise(done)), "a transfer is lost")
    check(count >= done[-1][1] and sum(accounts) == 0, "the balances are wrong")
    return max(b[0] - a[0] for a, b in itertools.pairwise(done))


def forced(site: Site, old: Cluster, new: Cluster, kills: bool) -> float:
    with transfers(old) as done:
        wait("transfers", lambda: len(done) > 150)
        for node in old.nodes if kills else []:
            node.kill()
        new.network.enter(new.region)
        said = site.ctl(f"promote --force --at {new.address}")
        wait("the seal", lambda: kills or "sealed" in old.info("standby_role"))
    for node in old.nodes:
        node.kill()
    taken, moment = new.read(), "T".join(re.findall(r"(\d+-\d+-\d+).([\d:.]+)", said)[0])
    new.network.enter(STORE)
    site.ctl(f"restore {old.archive} --to {moment}Z --dir {moment}")
    restored = site.serve(f"--dir {moment} --cores 1")
    check(balances(Client(restored.port)) == taken and sum(taken[1:]) == 0, "it is not the cut")
    restored.kill()
    return done[-1][0] - next((at for at, count in done if count > taken[0]), done[-1][0])


def switches(options: argparse.Namespace, stack: ExitStack) -> None:
    network = Network(40)
    site = Site(options, stack, host(STORE))
    old = Cluster(site, network, None)
    new, lags, pauses, losses = Cluster(site, network, old), [], [], []
    with transfers(old):
        # Until then a node may still show the last cut of the idle primary.
        wait("some cuts with transfers", lambda: new.read()[0] > 400)
        for _ in range(150):
            lags.append(max(map(float, new.info("standby_lag_seconds"))))
            time.sleep(0.1)
    report("lag, s", lags)
    loads = [old.info("standby_shard_loads"), new.info("standby_shard_loads")]
    for turn in range(options.switches):
        pauses.append(planned(site, old, new))
        old, new = new, old
        check(set(new.info("standby_shard_loads")) <= {"0", *loads[turn % 2]}, "a full copy")
    report("pause of a planned switch, s", pauses)
    for turn in range(options.switches):
        losses.append(forced(site, old, new, kills=turn % 2 == 0))
        old, new = new, Cluster(site, network, new)
    report("writes lost with a killed primary, s", losses[::2])
    report("surplus of a running primary, s", losses[1::2])


def cost(options: argparse.Namespace, stack: ExitStack) -> None:
    site, count = Site(options, stack), 1_000_000
    primary = site.serve(f"--dir a --cores 1 --archive {site.archive} --archive-every 1s")
    standby = site.serve(f"--dir b --cores 1 --archive {site.archive}2 --standby-of {site.archive}")
    for load in ("set", "hset", "zadd"):
        before = [cpu_seconds(it.process.pid) for it in (primary, standby)]
        flags = f"-h 127.0.0.1 -p {primary.port} -t {load} -n {count} -r {count} -P 16 -d 100"
        subprocess.run(["redis-benchmark", *flags.split()], check=True, capture_output=True)
        Client(primary.port).run("SET", load, "done")
        wait("the standby", partial(Client(standby.port).run, "GET", load))
        after = [cpu_seconds(it.process.pid) for it in (primary, standby)]
        a, b = (1e6 * (end - start) / count for start, end in zip(before, after, strict=True))
        print(f"{load}: primary {a:.2f} us, standby {b:.2f} us, ratio {b / a:.2f}")


def voters(options: argparse.Namespace, stack: ExitStack) -> None:
    network, nodes = Network(20), []
    site = Site(options, stack)
    members = ",".join(f"{region + 1}={host(region)}:{free_port()}" for region in range(3))
    for region in range(3):
        network.enter(region)
        nodes.append(
            launch(site, f"--nodes {members} --node {region + 1} --availability-zone r{region}")
        )

    def time_ms(client: Client, command: str) -> float:
        began = time.monotonic()
        client.run(command, "n")
        return 1000 * (time.monotonic() - began)

    wait("a leader", lambda: Client(nodes[2].port).run("SET", "n", "0"))
    roles = {}
    for region, node in enumerate(nodes):
        network.enter(region)
        client, role = Client(node.port), node.info("role")
        roles[role] = region
        for command in ("INCR", "GET"):
            report(f"{command} at a {role}, ms", [time_ms(client, command) for _ in range(100)])
    network.enter(roles["slave"])
    nodes[roles["master"]].process.send_signal(signal.SIGSTOP)
    began, port = time.monotonic(), nodes[roles["slave"]].port
    wait("a failover", lambda: Client(port, 0.2).run("SET", "m", "0"))
    print(f"failover from a silent region: {time.monotonic() - began:.2f} s")
    check(Client(port).run("GET", "n") == b"300", "a write is lost")


def main() -> None:
    parts = {"switches": switches, "cost": cost, "voters": voters}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="+", choices=parts)
    parser.add_argument("--programs", type=Path, default=Path("target/release"))
    parser.add_argument("--weed", type=Path, help="SeaweedFS 4.18; otherwise a directory is used")
    parser.add_argument("--dir", help="a folder for the data")
    parser.add_argument("--verbose", action="store_true", help="show the logs")
    parser.add_argument("--switches", type=int, default=20, help="of each kind, at least 2")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    for part in options.parts:
        with ExitStack() as stack:
            parts[part](options, stack)


if __name__ == "__main__":
    main()
