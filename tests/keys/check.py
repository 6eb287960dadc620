"""A key service is away at a start and while the server runs, rotates its key, and refuses."""

import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from contextlib import ExitStack, contextmanager, suppress

QUORING, CTL = (os.path.abspath(path) for path in sys.argv[1:3])
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
BASE = {"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true"}


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return probe.getsockname()[1]


def until(what, look):
    deadline = time.monotonic() + 90
    while time.monotonic() < deadline:
        with suppress(OSError):
            if found := look():
                return found
        time.sleep(0.1)
    sys.exit(f"FAILED: never {what}")


def post(url, body, headers):
    request = urllib.request.Request(url, json.dumps(body).encode(), headers)
    with HTTP.open(request, timeout=30) as reply:
        return json.loads(reply.read() or "{}") or {"empty": True}


def ask(port, command):
    with socket.create_connection(("127.0.0.1", port), 60) as client:
        client.sendall(command.encode() + b"\r\n")
        return client.recv(65536).decode()


@contextmanager
def running(argv, **options):
    with subprocess.Popen(argv, **QUIET, **options) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGKILL)


class Gate:
    """A port in front of the service, which can be closed."""

    def __init__(self, target):
        self.target, self.is_open = target, True
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            near, _ = self.listener.accept()
            if not self.is_open:
                near.close()
                continue
            far = socket.create_connection(("127.0.0.1", self.target))
            for ends in ((near, far), (far, near)):
                threading.Thread(target=self.copy, args=ends, daemon=True).start()

    @staticmethod
    def copy(source, sink):
        with suppress(OSError):
            while part := source.recv(65536):
                sink.sendall(part)
            sink.shutdown(socket.SHUT_WR)


def life(key, other_key, env, gate, rotate):
    """`rotate` retires the version of the key that was used so far, around a call of its own."""
    port = free_port()
    env = {**BASE, **env, "HOME": os.getcwd(), "QUORING_AT": f"127.0.0.1:{port}"}
    name = key.split(":")[0]

    def flags(folder, key):
        own = f"--port {port} --cores 1 --dir {folder} --log-segment-bytes 1048576"
        archive = f"--archive {folder}.archive --archive-every 200ms"
        return [QUORING, *own.split(), *archive.split(), "--encryption-key", key]

    def fails(argv, part, **more):
        done = subprocess.run(argv, env=env | more, capture_output=True, text=True, timeout=120)
        assert done.returncode != 0 and part in done.stderr, done
        print(f"{name}: {done.stderr.splitlines()[-1]}")

    def ctl(words):
        subprocess.run([CTL, *words.split()], env=env, check=True, stdout=subprocess.DEVNULL)

    def await_value(value):
        until(f"{value} is read", lambda: value in ask(port, "GET k"))

    with running(flags(name, key), env=env):
        until("archived", lambda: "archive_status:ok" in ask(port, "INFO archive"))
        ctl("encryption rotate")
        gate.is_open = False
        assert ask(port, "SET k during-outage") == ask(port, "SAVE") == "+OK\r\n"
        fails([CTL, "encryption", "rotate"], key)
        gate.is_open = True
        rotate(lambda: ctl("encryption rewrap"))
        ctl(f"archive mark {name}.archive end --encryption-key {key}")
    gate.is_open = False
    fails(flags(name, key), f"It needs the key {key}")
    gate.is_open = True
    fails(flags(name, other_key), f"It needs the key {key}")
    if "VAULT_TOKEN" in env:
        fails(flags(name, key), "HTTP 403", VAULT_TOKEN="expired")
    with running(flags(name, key), env=env):
        await_value("during-outage")
    ctl(f"restore {name}.archive --to-mark end --dir {name}.new --encryption-key {key}")
    with running([*flags(f"{name}.new", other_key), "--encryption-previous-key", key], env=env):
        await_value("during-outage")
    ctl(f"verify {name}.new --encryption-key {other_key}")


def with_openbao(stack):
    port = free_port()
    dev = f"-dev -dev-listen-address=127.0.0.1:{port} -dev-root-token-id=root -dev-no-store-token"
    stack.enter_context(running(["bao", "server", *dev.split()], env=BASE))

    def bao(path, body):
        return post(f"http://127.0.0.1:{port}/v1/{path}", body, {"X-Vault-Token": "root"})

    until("OpenBao answers", lambda: bao("sys/mounts/transit", {"type": "transit"}))
    for key in ("quoring", "other"):
        bao(f"transit/keys/{key}", {})
    rules = 'path "transit/encrypt/*" { capabilities = ["update"] }'
    bao("sys/policies/acl/quoring", {"policy": rules + "\n" + rules.replace("encrypt", "decrypt")})
    token = bao("auth/token/create", {"policies": ["quoring"]})["auth"]["client_token"]

    def rotate(rewrap):
        bao("transit/keys/quoring/rotate", {})
        rewrap()
        bao("transit/keys/quoring/config", {"min_decryption_version": 2})

    gate = Gate(port)
    env = {"VAULT_ADDR": gate.url, "VAULT_TOKEN": token}
    life("vault:transit/quoring", f"vault:{gate.url}/transit/other", env, gate, rotate)


def with_moto(stack):
    port = free_port()
    stack.enter_context(running(["moto_server", "-H", "127.0.0.1", "-p", str(port)], env=BASE))

    def kms(act, body):
        scope = "Credential=test/20270101/eu-west-1/kms/aws4_request"
        headers = {"X-Amz-Target": f"TrentService.{act}", "Authorization": f"AWS4 {scope}"}
        headers["Content-Type"] = "application/x-amz-json-1.1"
        return post(f"http://127.0.0.1:{port}/", body, headers)

    key, other = (until("moto answers", lambda: kms("CreateKey", {}))["KeyMetadata"] for _ in "12")
    kms("CreateAlias", {"AliasName": "alias/quoring", "TargetKeyId": key["KeyId"]})

    def rotate(rewrap):
        kms("RotateKeyOnDemand", {"KeyId": key["KeyId"]})
        rewrap()

    gate = Gate(port)
    env = {"AWS_ENDPOINT_URL_KMS": gate.url, "AWS_REGION": "eu-west-1"}
    env |= {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}
    life("aws-kms:alias/quoring", f"aws-kms:{other['Arn']}", env, gate, rotate)


with tempfile.TemporaryDirectory() as folder, ExitStack() as services:
    os.chdir(folder)
    with_openbao(services)
    with_moto(services)
print("key services: all as expected")
