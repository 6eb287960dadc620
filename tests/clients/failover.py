"""Cluster and Sentinel clients against three nodes, through FAILOVER and kill -9.

Usage: failover.py SERVER WORKER...

A worker is a command line. It gets the mode (`cluster` or `sentinel`) and three ports. It adds
rising numbers to a set, and prints `added SET NUMBER` for each that was acknowledged. It prints
`heard` for each message that its subscriber gets, and `error TEXT` for what its library raises.
"""

import random
import shlex
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

import redis

PATIENCE_S = 30


def free_ports(count: int) -> list[int]:
    """Ports below those of outgoing connections, each with the next two free for its cores."""
    ports: list[int] = []
    for port in random.sample(range(10_000, 20_000, 3), 1_000):
        with suppress(OSError):
            for number in range(port, port + 3):
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", number))
            ports.append(port)
        if len(ports) == count:
            return ports
    sys.exit("failed: no free ports")


def ask(port: int, *words: str) -> Any:
    with redis.Redis("127.0.0.1", port, decode_responses=True) as client:
        return client.execute_command(*words)


def wait_for(what: str, holds: Callable[[], Any]) -> Any:
    end = time.monotonic() + PATIENCE_S
    while time.monotonic() < end:
        with suppress(redis.RedisError):
            if found := holds():
                return found
        time.sleep(0.02)
    sys.exit(f"failed: waited in vain for {what}")


def start(stack: ExitStack, words: list[str], **options: Any) -> subprocess.Popen[str]:
    process = stack.enter_context(subprocess.Popen(words, text=True, **options))
    stack.callback(process.kill)
    return process


def node_flags(node: int, port: int, peers: list[int]) -> list[str]:
    members = ",".join(f"{member}=127.0.0.1:{peer}" for member, peer in enumerate(peers, 1))
    flags = f"--port {port} --node {node} --nodes {members} --cores 2 --dir {node}"
    flags += " --cluster-token the-secret-of-a-test --log-segment-bytes 4194304"
    return flags.split()


def leader_among(ports: list[int], followers: int) -> int:
    def leads(port: int) -> bool:
        return bool(ask(port, "INFO").get("connected_slaves") == followers)

    return int(wait_for("a leader", lambda: next(filter(leads, ports), None)))


def hand_over(ports: list[int], target: int) -> None:
    def leads() -> bool:
        leader = leader_among(ports, 2)
        if leader != target:
            ask(leader, "FAILOVER", "TO", "127.0.0.1", str(target))
        return leader == target

    wait_for("the hand-over", leads)


class Worker:
    def __init__(self, stack: ExitStack, command: str, arguments: list[str]) -> None:
        self.name = f"{shlex.split(command)[-1]}, {arguments[0]}"
        self.process = start(stack, shlex.split(command) + arguments, stdout=subprocess.PIPE)
        self.key, self.heard = "", 0
        self.added: list[str] = []
        self.errors: Counter[str] = Counter()
        self.reader = threading.Thread(target=self.read)
        self.reader.start()
        stack.callback(self.stop)

    def read(self) -> None:
        for line in self.process.stdout or ():
            match line.split():
                case ["added", key, number]:
                    self.key = key
                    self.added.append(number)
                case ["heard"]:
                    self.heard += 1
                case [_, *text]:
                    self.errors[" ".join(text)[:60]] += 1

    def await_progress(self) -> None:
        added, heard = len(self.added), self.heard
        wait_for(f"writes of {self.name}", lambda: len(self.added) > added + 5)
        wait_for(f"messages to {self.name}", lambda: self.heard > heard + 5)

    def stop(self) -> None:
        self.process.kill()
        self.reader.join()
        print(f"{self.name}: {len(self.added)} writes, errors: {dict(self.errors)}")


def run(stack: ExitStack, server: str, mode: str, commands: list[str]) -> None:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    free = free_ports(9)
    ports, peers, sentinels = free[:3], free[3:6], free[6:]
    mode, _, endpoint = mode.partition(" ")
    nodes = {}
    for node, (port, sentinel) in enumerate(zip(ports, sentinels, strict=True), 1):
        flags = "--cluster-enabled yes" if mode == "cluster" else f"--sentinel-port {sentinel}"
        flags += f" --cluster-endpoint {endpoint or 'node'} --cluster-port-step 1"
        words = [server, *flags.split(), *node_flags(node, port, peers)]
        nodes[port] = start(stack, words, cwd=directory, stderr=subprocess.DEVNULL)
    leader_among(ports, 2)
    arguments = [mode, *map(str, ports if mode == "cluster" else sentinels)]
    workers = [Worker(stack, command, arguments) for command in commands]

    def await_all() -> None:
        for worker in workers:
            worker.await_progress()

    await_all()
    first = leader_among(ports, 2)
    ask(first, "FAILOVER")
    leader_among([port for port in ports if port != first], 2)
    await_all()
    nodes.pop(leader_among(ports, 2)).kill()
    leader_among(list(nodes), 1)
    await_all()
    for worker in workers:
        lost = set(worker.added) - set(ask(leader_among(list(nodes), 1), "SMEMBERS", worker.key))
        assert not lost, f"{worker.name} has lost {lost}"


if __name__ == "__main__":
    for mode in ("cluster", "cluster core", "sentinel"):
        with ExitStack() as stack:
            run(stack, sys.argv[1], mode, sys.argv[2:])
