"""Six nodes with spread leaders and an archive, under redis-py, while nodes fail, come and go.

Usage: soak.py FOLDER-OF-THE-PROGRAMS MINUTES

Clients append to lists by RPUSH, MULTI and a script, and read their lengths. No length may be below
one that was answered before the command was sent. In the end each acknowledged element must stand
where its reply said, in the cluster and in a restore of the archive.
"""

import argparse
import itertools
import random
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import redis

sys.path.append(str(Path(__file__).parents[2] / "benches/peers"))
from spread import NODES, Client, Cluster, free_port, until

LISTS = [f"{{{tag}}}list" for tag in range(48)]
CLIENTS = 4
SCRIPT = "redis.call('INCR', KEYS[2]) return redis.call('RPUSH', KEYS[1], ARGV[1])"


class History:
    def __init__(self):
        self.lock = threading.Lock()
        self.lengths = dict.fromkeys(LISTS, 0)
        self.acknowledged = []
        self.errors = Counter()
        self.wrong = []
        self.longest_s = 0
        self.goes_on = True

    def work(self, ports, name):
        nodes = [redis.cluster.ClusterNode("127.0.0.1", port) for port in ports]
        client = redis.RedisCluster(
            startup_nodes=nodes, protocol=2 + name % 2, socket_timeout=2, decode_responses=True
        )
        for number in itertools.takewhile(lambda _: self.goes_on, itertools.count()):
            key, element, kind = random.choice(LISTS), f"{name}:{number}", number % 4
            least, began = self.lengths[key], time.monotonic()
            try:
                length = send(client, kind, key, element)
            except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
                self.errors[f"{type(error).__name__}: {str(error)[:32]}"] += 1
                continue
            with self.lock:
                if length < least + (kind > 0):
                    self.wrong.append(f"{key} had {least} elements, and then {length}")
                self.lengths[key] = max(self.lengths[key], length)
                self.acknowledged += [(key, length, element)] * (kind > 0)
                self.longest_s = max(self.longest_s, time.monotonic() - began)
            time.sleep(0.02)

    def check(self, client):
        lists = {key: client.lrange(key, 0, -1) for key in LISTS}
        for key, length, element in self.acknowledged:
            if lists[key][length - 1 : length] != [element]:
                self.wrong.append(f"{element} is not at {length} in {key}")
        for key, elements in lists.items():
            counted = sum(int(element.split(":")[1]) % 4 > 1 for element in elements)
            if int(client.get(f"{key}:count") or 0) != counted:
                self.wrong.append(f"{key} has half a transaction")


def send(client, kind, key, element):
    if kind == 0:
        return client.llen(key)
    if kind == 1:
        return client.rpush(key, element)
    if kind == 2:
        return client.eval(SCRIPT, 2, key, f"{key}:count", element)
    return client.pipeline(transaction=True).incr(f"{key}:count").rpush(key, element).execute()[1]


class Operator:
    """Each act ends with six nodes that are up."""

    def __init__(self, cluster, ctl):
        self.cluster, self.ctl, self.last = cluster, ctl, NODES

    def say(self, *words):
        def is_done():
            at = f"127.0.0.1:{next(iter(self.cluster.ports.values()))}"
            line = [self.ctl, *map(str, words), "--at", at]
            said = subprocess.run(line, capture_output=True, text=True, check=False)
            return said.returncode == 0 or "was removed" in said.stdout + said.stderr

        until(str(words), is_done)

    def start(self, node):
        others = [port for other, port in self.cluster.peers.items() if other != node]
        joins = ["--peer-port", self.cluster.peers[node], "--join", f"127.0.0.1:{others[0]}"]
        self.cluster.start(node, "--cores", 1 + node % 2, *joins * (node > NODES))

    def restart(self, node, how):
        self.cluster.processes[node].send_signal(how)
        self.cluster.processes[node].wait()
        time.sleep(random.uniform(0, 4))
        self.start(node)

    def kill(self, node):
        self.restart(node, signal.SIGKILL)

    def stop(self, node):
        self.restart(node, signal.SIGTERM)

    def cut_off(self, node):
        self.cluster.processes[node].send_signal(signal.SIGSTOP)
        time.sleep(random.uniform(0.5, 6))
        self.cluster.processes[node].send_signal(signal.SIGCONT)

    def drain(self, node):
        self.say("drain", node)
        self.say("undrain", node)

    def replace(self, node):
        self.last += 1
        new, cluster = self.last, self.cluster
        cluster.ports[new], cluster.peers[new] = free_port(), free_port()
        self.start(new)
        until("a voter", lambda: Client(cluster.ports[new]).ask("NODES").count("=voter") > NODES)
        del cluster.ports[node], cluster.peers[node]
        if random.random() < 0.5:
            cluster.processes[node].kill()
        self.say("remove-node", node)
        cluster.processes[node].kill()


def restore(programs, archive, stack):
    folder, port = Path(archive).with_name("restored"), free_port()
    words = ["restore", archive, "--to-mark", "end", "--dir", folder]
    subprocess.run([programs / "quoring-ctl", *words], check=True)
    words = [programs / "quoring", "--dir", folder, "--port", str(port)]
    stack.callback(subprocess.Popen(words, stderr=subprocess.DEVNULL).kill)
    until("the restore", lambda: Client(port).ask("DBSIZE").startswith(":"))
    return redis.Redis(port=port, decode_responses=True)


def main():
    programs, minutes = Path(sys.argv[1]), float(sys.argv[2])
    options = argparse.Namespace(
        quoring=programs / "quoring", dir=None, shards=12, flags=[], verbose=True
    )
    with ExitStack() as stack:
        cluster, history, acts = Cluster(options, stack), History(), Counter()
        archive = f"{cluster.folder}/archive"
        options.flags += ["--archive", archive, "--log-segment-bytes", 4 << 20]
        cluster.found()
        operator, ports = Operator(cluster, programs / "quoring-ctl"), list(cluster.ports.values())
        work = [threading.Thread(target=history.work, args=(ports, it)) for it in range(CLIENTS)]
        stack.callback(setattr, history, "goes_on", False)
        for thread in work:
            thread.start()
        end = time.monotonic() + 60 * minutes
        while time.monotonic() < end:
            act = random.choice(["kill", "stop", "cut_off", "drain"] * 2 + ["replace"])
            getattr(operator, act)(random.choice(list(cluster.ports)))
            operator.say("shards")
            acts[act] += 1
            time.sleep(random.uniform(2, 8))
        history.goes_on = False
        for thread in work:
            thread.join()
        port = next(iter(cluster.ports.values()))
        history.check(redis.RedisCluster("127.0.0.1", port, decode_responses=True))
        operator.say("archive", "mark", archive, "end")
        subprocess.run([programs / "quoring-ctl", "archive", "list", archive], check=True)
        history.check(restore(programs, archive, stack))
    print(f"{dict(acts)}\n{len(history.acknowledged)} writes; longest {history.longest_s:.1f} s")
    print(f"errors: {dict(history.errors)}")
    sys.exit("\n".join(history.wrong[:20]) or None)


if __name__ == "__main__":
    main()
