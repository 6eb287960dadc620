"""Key services fail, throttle, rotate keys and expire tokens. MinIO stores an archive."""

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
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import boto3
from botocore.config import Config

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
    """A port in front of the service, which can be closed or give prepared replies."""

    def __init__(self, target):
        self.target, self.is_open = target, True
        self.replies: list[str] = []
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            near, _ = self.listener.accept()
            if not self.is_open:
                near.close()
                continue
            if self.replies:
                with near, suppress(OSError):
                    near.recv(65536)
                    near.sendall(self.replies.pop(0).encode())
                    while near.recv(65536):
                        pass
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


def http_reply(status: int, headers: str = "", body: str = "") -> str:
    headers += f"connection: close\r\ncontent-length: {len(body)}\r\n"
    return f"HTTP/1.1 {status} -\r\n{headers}\r\n{body}"


def self_sign(cert: str, key: str, name: str) -> None:
    words = f"req -x509 -newkey rsa:2048 -noenc -out {cert} -keyout {key}"
    names = ["-subj", "/CN=test", "-addext", f"subjectAltName={name}"]
    subprocess.run(["openssl", *words.split(), *names], check=True, **QUIET)


def run_ctl(words: str, env: dict[str, str]) -> None:
    subprocess.run([CTL, *words.split()], env=env, check=True, stdout=subprocess.DEVNULL)


@contextmanager
def archiving(flags: str, env: dict[str, str]) -> Iterator[int]:
    """Yields the port of a server whose archive works."""
    port = free_port()
    own = f"--port {port} --cores 1 --shards 1 --archive-every 200ms {flags}"
    with running([QUORING, *own.split()], env=env):
        until("archived", lambda: "archive_status:ok" in ask(port, "INFO archive"))
        yield port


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
        run_ctl(words, env)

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


def with_vault(stack):
    port, secure = free_port(), f"127.0.0.1:{free_port()}"
    self_sign("vault.crt", "vault.key", "DNS:vault.test")
    listener = {
        "address": secure,
        "cluster_address": f"127.0.0.1:{free_port()}",
        "tls_cert_file": "vault.crt",
        "tls_key_file": "vault.key",
        "tls_client_ca_file": "vault.crt",
        "tls_require_and_verify_client_cert": True,
        "require_request_header": True,
    }
    config = {"listener": {"tcp": listener}, "disable_clustering": True}
    Path("vault.json").write_text(json.dumps(config))
    dev = f"-dev -dev-listen-address=127.0.0.1:{port} -dev-root-token-id=root -dev-no-store-token"
    stack.enter_context(running(["vault", "server", "-config=vault.json", *dev.split()], env=BASE))

    def vault(path, body):
        return post(f"http://127.0.0.1:{port}/v1/{path}", body, {"X-Vault-Token": "root"})

    until("Vault answers", lambda: vault("sys/mounts/transit", {"type": "transit"}))
    for key in ("quoring", "other"):
        vault(f"transit/keys/{key}", {})
    rules = 'path "transit/encrypt/*" { capabilities = ["update"] }'
    rules += "\n" + rules.replace("encrypt", "decrypt")
    vault("sys/policies/acl/quoring", {"policy": rules})
    token = vault("auth/token/create", {"policies": ["quoring"]})["auth"]["client_token"]

    def rotate(rewrap):
        vault("transit/keys/quoring/rotate", {})
        rewrap()
        vault("transit/keys/quoring/config", {"min_decryption_version": 2})

    gate = Gate(port)
    env = {"VAULT_ADDR": gate.url, "VAULT_TOKEN": token}
    life("vault:transit/quoring", f"vault:{gate.url}/transit/other", env, gate, rotate)

    key = "--encryption-key vault:transit/other"
    flags = f"--dir versions --archive versions.archive {key}"
    env |= BASE | {"VAULT_ADDR": f"https://{secure}", "VAULT_TLS_SERVER_NAME": "vault.test"}
    env |= {"VAULT_CAPATH": ".", "VAULT_CLIENT_CERT": "vault.crt", "VAULT_CLIENT_KEY": "vault.key"}
    brief = vault("auth/token/create", {"policies": ["quoring"], "period": "15s"})["auth"]

    def renewed_at() -> int:
        found = vault("auth/token/lookup", {"token": brief["client_token"]})
        return found["data"].get("last_renewal_time", 0)

    with archiving(flags, env | {"VAULT_TOKEN": brief["client_token"]}):
        first = until("the token is renewed", renewed_at)
        until("the token is renewed again", lambda: renewed_at() > first)

    # A restart moves the directory and the archive to the key's newest version.
    vault("transit/keys/other/rotate", {})
    with archiving(flags, env):
        until("the archive follows", lambda: len(list(Path().glob("versions.*/keys/*/*"))) == 2)
    vault("transit/keys/other/config", {"min_decryption_version": 2})
    run_ctl(f"archive verify versions.archive {key}", env)

    # A standby lags, and then names the active node.
    active = f"location: https://{secure}/v1/transit/decrypt/other\r\n"
    gate.replies = [http_reply(412), http_reply(307, active)]
    run_ctl(f"verify versions {key}", env | {"VAULT_ADDR": gate.url})
    assert not gate.replies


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
    gate.replies = [http_reply(400, body='{"__type": "ThrottlingException"}')] * 4
    env = {"AWS_ENDPOINT_URL_KMS": gate.url, "AWS_REGION": "eu-west-1"}
    env |= {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test"}
    life("aws-kms:alias/quoring", f"aws-kms:{other['Arn']}", env, gate, rotate)


def with_minio(stack: ExitStack) -> None:
    address, secret = f"127.0.0.1:{free_port()}", "test-secret"
    os.mkdir("certs")
    self_sign("certs/public.crt", "certs/private.key", "IP:127.0.0.1")
    own = {"MINIO_ROOT_USER": "test", "MINIO_ROOT_PASSWORD": secret, "HOME": os.getcwd()}
    own |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_KMS_SECRET_KEY": f"k:{'A' * 43}="}
    words = f"minio server objects --certs-dir certs --address {address}"
    stack.enter_context(running(words.split(), env=BASE | own))
    env = BASE | {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": secret, "HOME": os.getcwd()}
    env |= {"AWS_ENDPOINT_URL": f"https://{address}", "AWS_CA_BUNDLE": "certs/public.crt"}
    os.environ.clear()
    os.environ.update(env)
    s3 = boto3.client("s3", config=Config(retries={"max_attempts": 12}))
    s3.create_bucket(Bucket="bucket")

    def in_parts(prefix: str) -> list[str]:
        found = s3.list_objects_v2(Bucket="bucket", Prefix=prefix)["Contents"]
        return [it["Key"] for it in found if it["ETag"].endswith('-3"')]

    value = os.urandom(16 << 20)
    for name, sse in (("crc32c", "aws:kms --archive-sse-kms-key-id k"), ("md5", "AES256")):
        for folder in ("log", "keys"):
            s3.put_object(Bucket="bucket", Key=f"{name}/{folder}/")
        flags = f"--archive s3://bucket/{name} --archive-checksum {name} --archive-sse {sse}"
        with archiving(f"--dir {name} {flags}", env) as port:
            with socket.create_connection(("127.0.0.1", port), 60) as client:
                client.sendall(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n%s\r\n" % (len(value), value))
                assert client.recv(5) == b"+OK\r\n"
            run_ctl(f"archive mark s3://bucket/{name} end --at 127.0.0.1:{port}", env)
        head = s3.head_object(Bucket="bucket", Key=in_parts(name)[0])
        assert head["ServerSideEncryption"] == sse.split()[0]
        run_ctl(f"archive verify s3://bucket/{name}", env)


with tempfile.TemporaryDirectory() as folder, ExitStack() as services:
    os.chdir(folder)
    with_vault(services)
    with_moto(services)
    with_minio(services)
print("outside services: all as expected")
