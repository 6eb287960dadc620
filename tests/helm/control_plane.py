"""A real Kubernetes control plane: etcd, the API server, its controllers and the scheduler."""

import http.client
import json
import os
import ssl
import subprocess
import time
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

ADDRESS, PORT = "10.88.0.1", 6443
CORE = "/api/v1/namespaces/default"
TOKEN = "token-of-the-test"


def run(line: str, *more: str) -> str:
    done = subprocess.run([*line.split(), *more], capture_output=True, text=True)
    assert done.returncode == 0, f"{line} {more}: {done.stdout}{done.stderr}"
    return done.stdout


def wait_for(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        with suppress(OSError):
            if holds():
                return
        time.sleep(0.2)
    raise AssertionError(f"timed out: {what}")


def make_certificate(name: str, alternative_name: str) -> None:
    run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes "
        f"-subj /CN={name} -addext subjectAltName={alternative_name} "
        f"-addext basicConstraints=CA:FALSE -keyout {name}.key -out {name}.crt"
    )


def api(method: str, path: str, body: object = None) -> Any:
    """Calls the API server. A refusal is an OSError."""
    kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": f"application/{kind}"}
    context = ssl.create_default_context(cafile="api.crt")
    with closing(http.client.HTTPSConnection(ADDRESS, PORT, context=context)) as connection:
        connection.request(method, path, json.dumps(body) if body else None, headers)
        response = connection.getresponse()
        text = response.read().decode()
    if response.status >= 300:
        raise OSError(f"{method} {path}: {text}")
    return json.loads(text) if text.startswith("{") else text


def spawn(line: str) -> None:
    with open(f"{line.split()[0]}.log", "w") as log:
        subprocess.Popen(line.split(), stdout=log, stderr=log)


def start() -> None:
    """Keeps its files in the current directory. There are six machines in three zones."""
    run("ip link set lo up")
    run("ip link add pods address 02:00:00:00:00:01 type bridge")
    run(f"ip addr add {ADDRESS}/24 dev pods")
    run("ip link set pods up")
    make_certificate("api", f"IP:{ADDRESS}")
    Path("tokens").write_text(f"{TOKEN},admin,admin,system:masters\n")
    cluster = {"server": f"https://{ADDRESS}:{PORT}", "certificate-authority": "api.crt"}
    config = {
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": TOKEN}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    Path("kubeconfig").write_text(json.dumps(config))
    os.environ.update(KUBECONFIG="kubeconfig", HOME=os.getcwd(), NO_PROXY="*", no_proxy="*")
    spawn("etcd --unsafe-no-fsync")
    spawn(
        f"kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address {ADDRESS} "
        "--tls-cert-file api.crt --tls-private-key-file api.key --token-auth-file tokens "
        "--service-account-key-file api.crt --service-account-signing-key-file api.key "
        "--service-account-issuer test --service-cluster-ip-range 10.89.0.0/24 "
        "--authorization-mode RBAC "
        "--disable-admission-plugins TaintNodesByCondition,StorageObjectInUseProtection"
    )
    wait_for("the API server", lambda: api("GET", "/readyz") and api("GET", CORE))
    api(
        "PATCH",
        CORE,
        {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}},
    )
    for number in range(6):
        name, zone = f"machine-{number}", f"zone-{number // 2}"
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}
        status = {"capacity": {"cpu": "16", "memory": "64Gi", "pods": "10"}}
        api(
            "POST",
            "/api/v1/nodes",
            {"metadata": {"name": name, "labels": labels}, "status": status},
        )
    for number in range(15):
        spec = {
            "capacity": {"storage": "20Gi"},
            "accessModes": ["ReadWriteOnce"],
            "hostPath": {"path": f"{os.getcwd()}/volume-{number}"},
        }
        volume = {"metadata": {"name": f"volume-{number}"}, "spec": spec}
        api("POST", "/api/v1/persistentvolumes", volume)
    common = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0"
    # The scheduler can miss the binding of a claim, and would retry that pod only after 5 minutes.
    spawn(f"kube-scheduler {common} --pod-max-in-unschedulable-pods-duration 1s")
    spawn(
        f"kube-controller-manager {common} --flex-volume-plugin-dir plugins "
        "--controllers statefulset,disruption,persistentvolume-binder,garbagecollector"
    )
