"""The manual's voters in three regions, under the load of mix.py. It needs root.

Usage: three_regions.py SERVER LOSSES WORKER...

The nodes have the settings that docs/operate/regions.md gives. Each runs in a network namespace,
and a router delays their packets. The leader's region is cut off LOSSES times, and then returns.
"""

import re
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from failover import ask, start, wait_for
from mix import GLIDE_FLAGS, Load

ROOT = Path(__file__).parents[2]
sys.path.append(str(ROOT / "benches/peers"))
from regions import Network, host  # noqa: E402

# About the distance between Europe and the west coast of North America.
ROUND_TRIP_MS = 160
PORTS, PEER_PORT = [7001, 7002, 7003], 7100
VICTIM = 2


def flags_of_manual(region: int) -> list[str]:
    page = (ROOT / "docs/operate/regions.md").read_text()
    section = page.split("## Voters in three regions\n")[1].split("\n## ")[0]
    steps = re.findall(r"^\d+\. (.*)", section, re.MULTILINE)
    assert steps, "the manual has no steps"
    flags = []
    for step in steps:
        if setting := re.fullmatch(r"On all nodes, set `(\S+) (\S+)`\.", step):
            flags += [f"--{setting[1]}", setting[2]]
        elif setting := re.fullmatch(r"On each node, set `(\S+)` to the node's region\.", step):
            flags += [f"--{setting[1]}", f"region-{region}"]
        else:
            sys.exit(f"failed: this job cannot follow the step '{step}'")
    return flags


def run(stack: ExitStack, server: str, losses: int, commands: list[str]) -> bool:
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    network = Network(ROUND_TRIP_MS)
    members = ",".join(f"{region + 1}={host(region)}:{PEER_PORT}" for region in range(3))
    for region, port in enumerate(PORTS):
        network.enter(region)
        flags = f"--bind 127.0.0.1 {host(region)} --port {port} --node {region + 1} --dir {region}"
        flags += f" --nodes {members} --cluster-token the-secret-of-a-test --cores 2"
        flags += " --log-segment-bytes 4194304 --protected-mode no"
        words = [server, *flags.split(), *GLIDE_FLAGS, *flags_of_manual(region)]
        start(stack, words, cwd=directory, stderr=subprocess.DEVNULL)

    def enter(port: int) -> None:
        network.enter(PORTS.index(port))

    def has(port: int, field: str, value: int) -> bool:
        enter(port)
        return bool(ask(port, "INFO").get(field) == value)

    def await_cluster() -> int:
        """Returns the leader's port."""
        for port in PORTS:
            wait_for("a ready node", partial(has, port, "quoring_ready", 1))
        leads = partial(has, field="connected_slaves", value=2)
        return int(wait_for("a leader", lambda: next(filter(leads, PORTS), None)))

    def victim_leads() -> bool:
        if (leader := await_cluster()) != PORTS[VICTIM]:
            enter(leader)
            ask(leader, "FAILOVER", "TO", host(VICTIM), str(PORTS[VICTIM]))
        return leader == PORTS[VICTIM]

    await_cluster()
    load = Load(stack, commands, PORTS[:VICTIM], enter)
    for _ in range(losses):
        with load.event("hand-over"):
            wait_for("the hand-over", victim_leads)
        with load.event("loss of a region"):
            network.cuts = {pair for it in range(VICTIM) for pair in ((it, VICTIM), (VICTIM, it))}
        with load.event("return of a region"):
            network.cuts = set()
            wait_for("the returned node", partial(has, PORTS[VICTIM], "connected_slaves", 0))
            await_cluster()
    return not load.faults


if __name__ == "__main__":
    with ExitStack() as stack:
        has_passed = run(stack, sys.argv[1], int(sys.argv[2]), sys.argv[3:])
    sys.exit(0 if has_passed else 1)
