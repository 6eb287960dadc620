"""Cluster clients read at the followers of a spread cluster, through moves and kill -9.

Usage: replicas.py SERVER [NODE]
"""

import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import glide_sync as glide
import redis
from failover import ask, free_ports, leader_among, node_flags, start, wait_for
from redis.cluster import ClusterNode, LoadBalancingStrategy

KEYS = [f"key{n}" for n in range(60)]
Reader = Callable[[], list[bytes]]


def connect(ports: list[int], strategy: LoadBalancingStrategy | None = None) -> redis.RedisCluster:
    nodes = [ClusterNode("127.0.0.1", port) for port in ports]
    return redis.RedisCluster(startup_nodes=nodes, load_balancing_strategy=strategy)


def readers_of(stack: ExitStack, ports: list[int]) -> dict[str, Reader]:
    python = connect(ports, LoadBalancingStrategy.ROUND_ROBIN_REPLICAS)
    zoned = glide.GlideClusterClient.create(
        glide.GlideClusterClientConfiguration(
            [glide.NodeAddress("127.0.0.1", port) for port in ports],
            read_from=glide.ReadFrom.AZ_AFFINITY,
            client_az="zone3",
            request_timeout=5000,
        )
    )
    stack.callback(zoned.close)
    readers: dict[str, Reader] = {
        "redis-py": lambda: [python.get(key) for key in KEYS],
        "GLIDE": lambda: [zoned.get(key) for key in KEYS],
    }
    if len(sys.argv) > 2:
        words = [sys.argv[2], str(Path(__file__).with_name("replicas.cjs")), *map(str, ports)]
        node = start(stack, words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

        def read() -> list[bytes]:
            print(*KEYS, file=node.stdin, flush=True)
            return node.stdout.readline().encode().split()

        readers["ioredis"] = read
    return readers


def replica_commands(port: int) -> int:
    """The commands of the clients at a node's replica port."""
    clients = ask(port, "CLIENT LIST")
    return sum(int(it["tot-cmds"]) for it in clients if it["laddr"].endswith(f":{port + 1}"))


def check(step: str, ports: list[int], readers: dict[str, Reader]) -> None:
    def write() -> bool:
        with suppress(redis.exceptions.RedisClusterException), connect(ports) as client:
            return all(client.set(key, step) for key in KEYS)
        return False

    def reads_followers(read: Reader) -> bool:
        with suppress(glide.GlideError, redis.exceptions.RedisClusterException):
            before = sum(map(replica_commands, ports))
            values = read()
            assert None not in values, "a node without a copy has answered"
            share = (sum(map(replica_commands, ports)) - before) / len(KEYS)
            return values == [step.encode()] * len(KEYS) and share > 0.3
        return False

    wait_for(f"writes after {step}", write)
    for name, read in readers.items():
        wait_for(f"{name} after {step}", lambda read=read: reads_followers(read))
    print(f"{', '.join(readers)} read at followers after {step}")


def holders(port: int) -> list[int]:
    """The client ports of the leader and the followers of shard 1."""

    def complete() -> list[int]:
        (found,) = (it for it in ask(port, "CLUSTER", "SLOTS") if it[0] <= 4096 <= it[1])
        ports = [found[2][1], *(replica[1] - 1 for replica in found[3:])]
        return ports if len(set(ports)) == 3 else []

    return wait_for("three holders", complete)


def is_placed(port: int) -> bool:
    shards = ask(port, "NODES", "SHARDS")
    return len(re.findall(r" voters=\d,\d,\d ", shards)) == 3 and "to_voters" not in shards


def check_port(ports: list[int]) -> None:
    """What a replica port answers and redirects. The tag is in shard 1."""
    writer = connect(ports)
    wait_for("a large set", lambda: writer.sadd("{c}set", *range(200_000)) >= 0)
    leader, follower, other = holders(ports[0])
    outsider = next(port for port in ports if port not in (leader, follower, other))

    def reply(port: int, *commands: str) -> object:
        with redis.Redis("127.0.0.1", port, single_connection_client=True) as client:
            try:
                return [client.execute_command(*it.split()) for it in commands][-1]
            except redis.exceptions.MovedError as error:
                return error.port

    wait_for("its copy", lambda: reply(follower + 1, "READONLY", "SCARD {c}set") == 200_000)
    assert len(reply(follower + 1, "READONLY", "SMEMBERS {c}set")) == 200_000
    with ThreadPoolExecutor() as pool:
        copied = pool.submit(wait_for, "a union", lambda: writer.sunionstore("{c}2", "{c}set"))
        # The follower applies it on another thread. Reads must wait, and not get MOVED.
        for _ in range(100_000):
            if found := reply(follower + 1, "READONLY", "EXISTS {c}2"):
                break
        assert found == 1 and copied.result()
    assert reply(follower + 1, "INFO")["role"] == "slave"
    assert reply(follower + 1, "GET c") in ports
    for port, command in [(follower, "GET c"), (outsider + 1, "GET c"), (leader + 1, "DEL c")]:
        assert reply(port, "READONLY", command) in ports


def run(stack: ExitStack) -> None:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    free = free_ports(10)
    ports, nodes = free[:5], []
    for node, port in enumerate(ports, 1):
        flags = f"--cluster-enabled yes --shards 4 --zone zone{node} --election-timeout-ms 2000"
        words = [sys.argv[1], *flags.split(), "--cluster-replica-port-offset", "1"]
        words += node_flags(node, port, free[5:])
        nodes.append(start(stack, words, cwd=directory, stderr=subprocess.DEVNULL))
    leader_among(ports, 4)
    wait_for("writes", lambda: all(map(connect(ports).set, KEYS, KEYS)))
    for port in ports:
        with redis.Redis("127.0.0.1", port, single_connection_client=True) as client:
            client.readonly()
            wait_for("XREAD", lambda client=client: not client.xread({"stream": 0}, block=1))
    wait_for("spreading", lambda: ask(ports[0], "NODES", "SPREAD", "3"))
    wait_for("placement", lambda: is_placed(ports[0]))
    wait_for("balance off", lambda: ask(ports[0], "NODES", "BALANCE", "OFF"))
    wait_for("rest", lambda: all(map(is_placed, ports)))
    check_port(ports)
    readers = readers_of(stack, ports)
    check("spreading", ports, readers)

    old = holders(ports[0])
    source, target = old[1], next(port for port in ports if port not in old)
    move = [str(ports.index(port) + 1) for port in (source, target)]
    wait_for("an order", lambda: ask(ports[0], "NODES", "MOVE", "1", *move))
    wait_for("a move", lambda: is_placed(ports[0]) and source not in holders(ports[0]))
    check("moving", ports, readers)

    nodes[ports.index(old[0])].kill()
    check("killing", [port for port in ports if port != old[0]], readers)


if __name__ == "__main__":
    with ExitStack() as exits:
        run(exits)
