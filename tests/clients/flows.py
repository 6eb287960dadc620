"""Producers that call scripts inside MULTI, on connections that outlive many leaders.

Usage: flows.py SERVER ROUNDS PROGRAM...

Each round has a hand-over and a kill -9 of the leader. The clients' own node is never killed, so
nothing makes ioredis load its scripts again. The programs are those of queues.py.
"""

import subprocess
import sys
import tempfile
from contextlib import ExitStack

from failover import free_ports, hand_over, leader_among, node_flags, start
from queues import Application


def run(stack: ExitStack, server: str, rounds: int, commands: list[str]) -> None:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    free = free_ports(6)
    ports, peers, home = free[:3], free[3:], free[0]

    def start_node(port: int) -> subprocess.Popen[str]:
        words = [server, *node_flags(ports.index(port) + 1, port, peers)]
        return start(servers, words, cwd=directory, stderr=subprocess.DEVNULL)

    def await_all() -> None:
        for application in applications:
            application.await_progress()

    servers = stack.enter_context(ExitStack())
    nodes = {port: start_node(port) for port in ports}
    leader_among(ports, 2)
    applications = [Application(stack, command, home) for command in commands]
    for _ in range(rounds):
        await_all()
        victim = ports[2] if leader_among(ports, 2) == ports[1] else ports[1]
        hand_over(ports, victim)
        await_all()
        nodes[victim].kill()
        nodes[victim].wait()
        nodes[victim] = start_node(victim)
    await_all()
    for application in applications:
        application.close()
    for application in applications:
        application.check()
        assert not any("NOSCRIPT" in text for text in application.errors)


if __name__ == "__main__":
    with ExitStack() as stack:
        run(stack, sys.argv[1], int(sys.argv[2]), sys.argv[3:])
