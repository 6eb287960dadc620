"""Stands in for the kubelet and DNS: runs each pod's command and probes, and reports its status.

A pod has its own network namespace, a new address, and a root directory with the host's /usr.
"""

import base64
import http.client
import itertools
import os
import re
import subprocess
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from control_plane import ADDRESS, CORE, PORT, api, run

# Until then, other pods get no address for a new pod's name, or its previous address.
DNS_DELAY_S = 2
NUMBERS = itertools.count(2)


def secret(name: str) -> dict[str, str]:
    data = api("GET", f"{CORE}/secrets/{name}")["data"]
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


class Pod:
    def __init__(self, manifest: Any) -> None:
        self.spec, self.name = manifest["spec"], manifest["metadata"]["name"]
        (self.container,) = self.spec["containers"]
        self.host = f"{self.name}.{self.spec['subdomain']}.default.svc.cluster.local"
        number = next(NUMBERS)
        self.id, self.address = f"pod{number}", f"10.88.0.{number}"
        self.created = time.monotonic()
        self.process: subprocess.Popen[bytes] | None = None
        self.pre_stop: subprocess.Popen[bytes] | None = None
        self.is_ready = self.is_stopping = False
        self.exits: list[int] = []
        self.hosts = ""
        self.make_environment()
        self.make_root()
        run(f"ip netns add {self.id}")
        run(f"ip link add {self.id} type veth peer name eth0 netns {self.id}")
        run(f"ip link set {self.id} master pods up")
        for line in [f"addr add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up"]:
            run(f"ip -n {self.id} {line}")

    def make_environment(self) -> None:
        self.env = {
            "PATH": "/opt:/usr/bin:/usr/sbin",
            "KUBERNETES_SERVICE_HOST": ADDRESS,
            "KUBERNETES_SERVICE_PORT": str(PORT),
            # As under the default seccomp profile.
            "QUORING_IO": "epoll",
        }
        fields = {"metadata.name": self.name, "metadata.namespace": "default"}
        for variable in self.container["env"]:
            match variable.get("valueFrom"):
                case {"secretKeyRef": source}:
                    value = secret(source["name"])[source["key"]]
                case {"fieldRef": source}:
                    value = fields.get(source["fieldPath"], "")
                case _:
                    value = self.expand(variable["value"])
            self.env[variable["name"]] = value

    def expand(self, text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda found: self.env[found[1]], text)

    def make_root(self) -> None:
        for path in ["/usr", "/bin", "/lib", "/lib64", "/proc", "/dev"]:
            if os.path.exists(path):
                run(f"mount --bind -o ro,X-mount.mkdir {path} {self.id}{path}")
        run(f"mount --bind -o ro,X-mount.mkdir bin {self.id}/opt")
        volumes = {volume["name"]: volume for volume in self.spec["volumes"]}
        for mount in self.container["volumeMounts"]:
            path, files = Path(self.id + mount["mountPath"]), {}
            path.mkdir(parents=True)
            match volumes[mount["name"]]:
                case {"persistentVolumeClaim": {"claimName": name}}:
                    volume = api("GET", f"{CORE}/persistentvolumeclaims/{name}")["spec"][
                        "volumeName"
                    ]
                    os.makedirs(volume, exist_ok=True)
                    run(f"mount --bind {volume} {path}")
                case {"secret": source}:
                    files = secret(source["secretName"])
                case {"configMap": source}:
                    files = api("GET", f"{CORE}/configmaps/{source['name']}")["data"]
                case {"projected": _}:
                    account = f"{CORE}/serviceaccounts/{self.spec['serviceAccountName']}"
                    token = api("POST", f"{account}/token", {"spec": {}})["status"]["token"]
                    files = {"token": token, "ca.crt": Path("api.crt").read_text()}
            for name, text in files.items():
                (path / name).write_text(text)
            os.chown(path, 0, self.spec["securityContext"]["fsGroup"])
            path.chmod(0o750 if mount.get("readOnly") else 0o2770)
        Path(f"{self.id}/etc/nsswitch.conf").write_text("hosts: files\n")

    def set_hosts(self, records: dict[str, str]) -> None:
        records = records | {self.host: self.address}
        hosts = "".join(f"{address} {host}\n" for host, address in records.items())
        if hosts != self.hosts:
            self.hosts = hosts
            Path("hosts").write_text(hosts)
            Path("hosts").rename(f"{self.id}/etc/hosts")

    def spawn(self, words: list[str], output: Any) -> subprocess.Popen[bytes]:
        user = "{runAsUser}:{runAsGroup}".format(**self.spec["securityContext"])
        enter = f"nsenter --net=/run/netns/{self.id} chroot --userspec {user} {self.id}".split()
        return subprocess.Popen(
            enter + words, env=self.env, stdout=output, stderr=subprocess.STDOUT
        )

    def ctl(self, line: str) -> str:
        return self.spawn(["quoring-ctl", *line.split()], subprocess.PIPE).communicate()[0].decode()

    def passes(self, probe: str) -> bool:
        get = self.container[probe]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        connection = http.client.HTTPConnection(self.address, ports[get["port"]], timeout=5)
        with suppress(OSError, http.client.HTTPException), closing(connection):
            connection.request("GET", get["path"])
            return connection.getresponse().status == 200
        return False

    def keep_running(self) -> None:
        if self.process is None or self.process.poll() is not None:
            self.exits += [self.process.returncode] if self.process else []
            words = self.container["command"] + self.container["args"]
            with open(f"{self.name}.log", "a") as log:
                self.process = self.spawn([self.expand(word) for word in words], log)
        is_ready = self.passes("readinessProbe")
        if is_ready != self.is_ready:
            conditions = [{"type": "Ready", "status": str(is_ready)}]
            status = {"phase": "Running", "conditions": conditions}
            api("PATCH", f"{CORE}/pods/{self.name}/status", {"status": status})
            self.is_ready = is_ready

    def stop(self) -> None:
        self.is_ready = False
        if self.process is None or self.process.poll() is not None:
            api("DELETE", f"{CORE}/pods/{self.name}", {"gracePeriodSeconds": 0})
            run(f"ip link set {self.id} down")
        elif self.pre_stop is None:
            hook = self.container["lifecycle"]["preStop"]["exec"]["command"]
            self.pre_stop = self.spawn(hook, None)
        elif self.pre_stop.poll() is not None and not self.is_stopping:
            self.is_stopping = True
            self.process.terminate()


class Kubelet:
    def __init__(self) -> None:
        run("mount -t tmpfs none /run")
        # By UID, including deleted pods.
        self.started: dict[str, Pod] = {}
        # By ordinal.
        self.pods: list[Pod] = []
        self.records: dict[str, str] = {}

    def run(self) -> None:
        while True:
            try:
                manifests = api("GET", f"{CORE}/pods")["items"]
                self.pods = [self.sync(it) for it in manifests if "nodeName" in it["spec"]]
            except OSError as error:
                print(f"retrying: {error}")
            time.sleep(0.25)

    def sync(self, manifest: Any) -> Pod:
        uid = manifest["metadata"]["uid"]
        pod = self.started[uid] = self.started.get(uid) or Pod(manifest)
        if time.monotonic() > pod.created + DNS_DELAY_S:
            self.records[pod.host] = pod.address
        pod.set_hosts(self.records)
        if "deletionTimestamp" in manifest["metadata"]:
            pod.stop()
        else:
            pod.keep_running()
        return pod
