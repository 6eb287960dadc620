"""Installs, rolls, scales and damages a release of the chart under writes. Started by `run`."""

import os
import random
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import control_plane
from control_plane import CORE, api, make_certificate, run, wait_for
from kubelet import Kubelet, Pod, secret

CHART = str(Path(__file__).resolve().parents[2] / "tools/package/helm")
# Without minReadySeconds, a rollout relies on the probe alone.
VALUES = (
    "shards=4,minReadySeconds=0,spread.zones=DoNotSchedule,config.log-segment-bytes=4mb,"
    "preStopSeconds=1,"
    "tls.existingSecret=tls,tls.authClients=true,encryption.existingSecret=key"
)

STATEFUL_SET = "/apis/apps/v1/namespaces/default/statefulsets/quoring"


class Writer(threading.Thread):
    """Adds consecutive numbers to a set, through any ready pod, as a client of the service does."""

    def __init__(self, kubelet: Kubelet) -> None:
        super().__init__(daemon=True)
        self.kubelet, self.password = kubelet, secret("quoring")["password"]
        self.tls = ssl.create_default_context(cafile="tls.crt")
        self.tls.load_cert_chain("tls.crt", "tls.key")
        self.stream: Any = None
        self.count = self.lost = 0
        self.longest_wait_s = 0.0

    def run(self) -> None:
        while True:
            began = time.monotonic()
            self.repeat(f"SADD numbers {self.count}")
            self.lost = max(self.lost, self.count + 1 - self.repeat("SCARD numbers"))
            self.longest_wait_s = max(self.longest_wait_s, time.monotonic() - began)
            self.count += 1
            time.sleep(0.02)

    def repeat(self, command: str) -> int:
        while True:
            with suppress(OSError):
                if self.stream is None:
                    self.connect()
                if (reply := self.call(command)).startswith(b":"):
                    return int(reply[1:])
            self.stream = None
            time.sleep(0.02)

    def connect(self) -> None:
        ready = [pod for pod in self.kubelet.pods if pod.is_ready]
        if not ready:
            raise ConnectionRefusedError
        pod = random.choice(ready)
        plain = socket.create_connection((pod.address, 6379), timeout=5)
        self.stream = self.tls.wrap_socket(plain, server_hostname=pod.host).makefile("rwb")
        self.call(f"AUTH {self.password}")

    def call(self, command: str) -> bytes:
        self.stream.write(f"{command}\r\n".encode())
        self.stream.flush()
        return self.stream.readline()

    @contextmanager
    def during(self, step: str) -> Iterator[None]:
        began, self.longest_wait_s = time.monotonic(), 0.0
        yield
        goal = self.count + 5
        wait_for(f"writes after: {step}", lambda: self.count >= goal)
        assert self.lost == 0, f"{step}: {self.lost} acknowledged writes are lost"
        print(
            f"{step}: {time.monotonic() - began:.0f} s, {self.count} writes kept, "
            f"longest write wait {self.longest_wait_s * 1000:.0f} ms"
        )


def lint() -> None:
    rest = "monitoring.podMonitor=true,monitoring.prometheusRule=true,archive.location=s3://a/b"
    run("helm lint --strict", CHART)
    run(f"helm lint --strict --set {VALUES},{rest},archive.existingSecret=s3", CHART)
    for location in ("gs://a/b", "az://a/b"):
        run(f"helm lint --strict --set {VALUES},archive.location={location}", CHART)
    assert 'up{job="default/quoring"}' in run(f"helm template --set {rest} quoring", CHART)
    for wrong in ["replicas=2", "replica=3", "config.requirepass=secret"]:
        done = subprocess.run(["helm", "template", "--set", wrong, CHART], capture_output=True)
        assert b"schema" in done.stderr, wrong


def check_too_few_machines() -> None:
    """With two machines, the third pod waits. An upgrade from a lenient installation warns."""
    assert "podAntiAffinity" not in run("helm template --is-upgrade quoring", CHART)
    for number in range(2):
        api("PATCH", f"/api/v1/nodes/machine-{number}", {"metadata": {"labels": {"pool": "few"}}})
    few = "/api/v1/namespaces/few"
    api("POST", "/api/v1/namespaces", {"metadata": {"name": "few"}})
    assert "WARNING" not in run("helm install -n few --set nodeSelector.pool=few quoring", CHART)

    def has_refused_one() -> bool:
        pods = api("GET", f"{few}/pods")["items"]
        machines = {pod["spec"].get("nodeName") for pod in pods}
        is_refused = any("anti-affinity" in str(pod["status"]) for pod in pods)
        return machines == {"machine-0", "machine-1", None} and is_refused

    wait_for("a pod without a machine", has_refused_one)
    assert "WARNING" not in run("helm upgrade -n few --set nodeSelector.pool=few quoring", CHART)
    assert "WARNING" in run("helm upgrade -n few --set spread.onePerHost=false quoring", CHART)
    assert "WARNING" in run("helm upgrade -n few --set nodeSelector.pool=few quoring", CHART)
    print("no two pods share a machine")


def change_volume_size() -> None:
    """Follows the chart's instructions, except for the claims: no storage driver runs here."""
    line = "helm upgrade --reuse-values --set persistence.size=19Gi quoring"
    refusal = subprocess.run([*line.split(), CHART], capture_output=True, text=True).stderr
    assert "patch pvc data-quoring-2 " in refusal and "--cascade=orphan" in refusal, refusal
    api("DELETE", STATEFUL_SET, {"propagationPolicy": "Orphan"})
    wait_for("the deletion", lambda: not api("GET", STATEFUL_SET.rpartition("/")[0])["items"])
    run(line, CHART)
    wait_for("the adoption", lambda: api("GET", STATEFUL_SET)["status"].get("readyReplicas") == 3)


def upgrade(values: str) -> None:
    run(f"helm upgrade --reuse-values --set {values} quoring", CHART)


def await_cluster(kubelet: Kubelet, size: int, gone: list[Pod]) -> None:
    """Waits until the members are exactly `size` ready pods, none of them in `gone`."""

    def is_whole() -> bool:
        pods = kubelet.pods
        if len(pods) != size or not all(pod.is_ready and pod not in gone for pod in pods):
            return False
        nodes = pods[0].ctl("nodes")
        is_named = all(f"name={pod.name}" in nodes for pod in pods)
        return is_named and nodes.count("node=") == nodes.count("synced=yes") == size

    wait_for(f"{size} synced members", is_whole)


def lose_volume(pod: Pod) -> None:
    api("DELETE", f"{CORE}/persistentvolumeclaims/data-{pod.name}")
    api("DELETE", f"{CORE}/pods/{pod.name}")
    assert pod.process
    pod.process.kill()


def install(kubelet: Kubelet) -> None:
    make_certificate("tls", "DNS:*.quoring-nodes.default.svc.cluster.local")
    certificate, key = Path("tls.crt").read_text(), Path("tls.key").read_text()
    tls = {"tls.crt": certificate, "ca.crt": certificate, "tls.key": key}
    for name, data in [("tls", tls), ("key", {"key": os.urandom(32).hex()})]:
        api("POST", f"{CORE}/secrets", {"metadata": {"name": name}, "stringData": data})
    run(f"helm install --wait --timeout 2m --set {VALUES} quoring", CHART)
    await_cluster(kubelet, 3, [])
    machines = [api("GET", f"/api/v1/nodes/{pod.spec['nodeName']}") for pod in kubelet.pods]
    assert len({it["metadata"]["labels"]["topology.kubernetes.io/zone"] for it in machines}) == 3
    budget = "/apis/policy/v1/namespaces/default/poddisruptionbudgets/quoring"
    wait_for("the budget", lambda: api("GET", budget)["status"]["disruptionsAllowed"] == 1)
    print("installed three pods in three zones")


def operate(kubelet: Kubelet) -> None:
    writer = Writer(kubelet)
    writer.start()
    with writer.during("roll"):
        before = kubelet.pods
        upgrade("config.slowlog-max-len=500")
        await_cluster(kubelet, 3, before)
    founders = kubelet.pods
    with writer.during("change the volume size"):
        change_volume_size()
    with writer.during("grow"):
        upgrade("replicas=5")
        await_cluster(kubelet, 5, [])
    with writer.during("shrink"):
        for name in ["quoring-4", "quoring-3"]:
            wait_for(
                name, lambda it=name: "there is no node" in founders[0].ctl(f"remove-node {it}")
            )
        upgrade("replicas=3")
        await_cluster(kubelet, 3, [])
    with writer.during("add and remove a read replica"):
        upgrade("readReplicas=1")
        await_cluster(kubelet, 4, [])
        assert founders[0].ctl("nodes").count("duty=read-replica") == 1
        removal = "remove-node quoring-read-0"
        wait_for("the removal", lambda: "there is no node" in founders[0].ctl(removal))
        upgrade("readReplicas=0")
        await_cluster(kubelet, 3, [])
    assert kubelet.pods == founders, "scaling has restarted pods"
    with writer.during("lose a volume"):
        lose_volume(founders[0])
        await_cluster(kubelet, 3, founders[:1])
    with writer.during("grow onto a removed node's volume"):
        upgrade("replicas=4")
        await_cluster(kubelet, 4, [])
    # A killed process may restart before its pod's deletion is seen.
    exits = [
        (pod.name, code) for pod in kubelet.started.values() for code in pod.exits if code != -9
    ]
    assert exits == [("quoring-3", 1)], exits


def lose_all_volumes(kubelet: Kubelet) -> None:
    for pod in kubelet.pods:
        lose_volume(pod)
    wait_for("the refusal", lambda: "was founded before" in Path("quoring-0.log").read_text())
    wait_for("live pods", lambda: all(pod.passes("livenessProbe") for pod in kubelet.pods))
    assert not any(pod.passes("readinessProbe") for pod in kubelet.pods)
    print("pods without their volumes form no empty cluster")


def main() -> None:
    os.chdir(sys.argv[1])
    os.umask(0o022)
    # The first process of a namespace would ignore SIGTERM.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        control_plane.start()
        lint()
        kubelet = Kubelet()
        threading.Thread(target=kubelet.run, daemon=True).start()
        install(kubelet)
        operate(kubelet)
        lose_all_volumes(kubelet)
        check_too_few_machines()
    except BaseException:
        for log in sorted(Path().glob("*.log")):
            lines = log.read_text().splitlines()[-25 if "quoring" in log.name else -4 :]
            print(f"== {log}", *(line[:300] for line in lines), sep="\n")
        raise


if __name__ == "__main__":
    main()
