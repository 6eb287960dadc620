"""Starts Azurite, and runs the tests of Azure with an account key and with a signature (SAS)."""

import base64
import hmac
import os
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.parse
import urllib.request

ACCOUNT, KEY = "account", os.urandom(32)
VERSION, END = "2020-12-06", "2100-01-01T00:00:00Z"
TESTS = sys.argv[1:] or ["cargo", "test", "-q", "--workspace", "--test", "server", "--"]
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def sas(text: str, **fields: str) -> str:
    signature = base64.b64encode(hmac.digest(KEY, text.encode(), "sha256")).decode()
    return urllib.parse.urlencode({**fields, "se": END, "sv": VERSION, "sig": signature})


def account_sas() -> str:
    """It may create containers. The signed lines are those of "Create an account SAS"."""
    lines = [ACCOUNT, "c", "b", "c", "", END, "", "", VERSION, "", ""]
    return sas("\n".join(lines), sp="c", ss="b", srt="c")


def container_sas() -> str:
    """It has the rights that the manual names. The lines are those of "Create a service SAS"."""
    lines = ["rwdl", "", END, f"/blob/{ACCOUNT}/bucket", "", "", "", VERSION, "c", *[""] * 7]
    return sas("\n".join(lines), sp="rwdl", sr="c")


def create_container(endpoint: str) -> None:
    url = f"{endpoint}/bucket?restype=container&{account_sas()}"
    deadline = time.monotonic() + 120
    while True:
        try:
            HTTP.open(urllib.request.Request(url, b"", method="PUT"), timeout=30).close()
        except urllib.error.HTTPError:
            raise
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)
        else:
            return


def main() -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    endpoint, key = f"http://127.0.0.1:{port}/{ACCOUNT}", base64.b64encode(KEY).decode()
    words = f"azurite-blob --blobHost 127.0.0.1 --blobPort {port} --silent --disableTelemetry"
    argv = [*words.split(), "--inMemoryPersistence"]
    env = {"PATH": os.environ["PATH"], "AZURITE_ACCOUNTS": f"{ACCOUNT}:{key}"}
    with (
        tempfile.TemporaryDirectory() as folder,
        subprocess.Popen(argv, cwd=folder, env=env, stdout=subprocess.DEVNULL) as azurite,
    ):
        try:
            create_container(endpoint)
            for login in (f"AccountKey={key}", f"SharedAccessSignature={container_sas()}"):
                own = {"QUORING_TEST_AZURITE": f"{login};BlobEndpoint={endpoint}"}
                subprocess.run([*TESTS, "stores::clouds::azure_"], env=os.environ | own, check=True)
        finally:
            azurite.kill()
    print("Azurite: all as expected")


if __name__ == "__main__":
    main()
