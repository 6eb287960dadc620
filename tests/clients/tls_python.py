"""redis-py over TLS, with passwords and certificates. Usage: tls_python.py SERVER [PROGRAM...]

The certificates are made by the commands in docs/operate/encryption.md. Each further program gets
the port and their directory.
"""

import re
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import redis

PAGE = Path(__file__).resolve().parents[2] / "docs/operate/encryption.md"
FLAGS = (
    "--port 0 --cores 2 --durability none --requirepass word --tls-cert-file server.crt "
    "--tls-key-file server.key --tls-ca-cert-file ca.crt --tls-auth-clients optional "
    "--tls-auth-clients-user CN"
)


def check(port: int, directory: str) -> None:
    place = f"localhost:{port}?ssl_ca_certs={directory}/ca.crt"
    own = f"&ssl_certfile={directory}/app.crt&ssl_keyfile={directory}/app.key"
    admin = redis.Redis.from_url(f"rediss://:word@{place}")
    admin.acl_setuser("app", enabled=True, passwords="+own", commands=["+@all"], keys=["*"])
    value = bytes(range(256)) * 4096
    for url, user in [
        (f"rediss://:word@{place}", "default"),
        (f"rediss://app:own@{place}&protocol=3", "app"),
        (f"rediss://{place}{own}", "app"),
    ]:
        client = redis.Redis.from_url(url)
        assert client.acl_whoami() in (user, user.encode())
        assert client.set("a", value)
        assert client.get("a") == value
    try:
        redis.Redis.from_url(f"rediss://{place}").get("a")
    except redis.AuthenticationError:
        print(f"TLS with redis-py {redis.__version__}: passed")
    else:
        raise AssertionError("a client without password and certificate was served")


def main(server: str, *programs: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with tempfile.TemporaryDirectory() as directory:
        commands = re.findall(r"```sh\n(.*?)```", PAGE.read_text(), re.DOTALL)[0]
        subprocess.run(["sh", "-ec", commands], cwd=directory, check=True, capture_output=True)
        argv = [server, "--tls-port", str(port), *FLAGS.split()]
        with subprocess.Popen(argv, cwd=directory, stderr=subprocess.PIPE, text=True) as process:
            try:
                assert any(" ready " in line for line in process.stderr or []), "it does not start"
                check(port, directory)
                for program in programs:
                    subprocess.run([*program.split(), str(port), directory], check=True, timeout=60)
            finally:
                process.kill()


if __name__ == "__main__":
    main(*sys.argv[1:])
