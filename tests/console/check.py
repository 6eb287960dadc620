"""Uses the console as an operator does: healthy, degraded, and without a majority."""

import argparse
import http.client
import os
import random
import re
import shlex
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from playwright.sync_api import Browser, expect, sync_playwright

PAGES = ["overview", "nodes", "shards", "metrics", "top", "commands", "keys", "backups", "events"]
TIMEOUT_S = 90
MARKUP = "<img/src=x/onerror=alert(1)>"


@dataclass
class Cluster:
    port: int
    console: str
    processes: list[int]
    data: Path
    ctl: str

    def send(self, command: str, wanted: str = "OK") -> None:
        """Repeats a command until its reply matches, since a failover may interrupt it."""
        deadline = time.monotonic() + TIMEOUT_S
        words = ["redis-cli", "-p", str(self.port)]
        while True:
            done = subprocess.run(words, input=command, capture_output=True, text=True)
            if re.search(wanted, done.stdout):
                return
            assert time.monotonic() < deadline, f"{command}: {done.stdout}{done.stderr}"
            time.sleep(0.1)

    def kill(self, node: int) -> None:
        os.kill(self.processes[node - 1], signal.SIGKILL)


def free_ports(count: int) -> int:
    while True:
        first = random.randrange(10_000, 20_000)
        with suppress(OSError):
            for port in range(first, first + count):
                socket.create_server(("127.0.0.1", port)).close()
            return first


@contextmanager
def dev(ctl: str, flags: str) -> Iterator[Cluster]:
    port = free_ports(6)
    words = f"dev --port {port} --listen 127.0.0.1:0 --restart-after 3600 {flags}".split()
    with subprocess.Popen([ctl, *words], stdout=subprocess.PIPE, text=True) as process:
        try:
            said = ""
            while "Ready." not in said:
                assert process.stdout and (line := process.stdout.readline()), said
                said += line
            processes = [int(it) for it in re.findall(r"process (\d+)", said)]
            console, data = re.findall(r"http://(\S+)/", said)[0], re.findall(r"data +(\S+)", said)
            yield Cluster(port, console, processes, Path(data[0]), ctl)
        finally:
            process.terminate()
            process.communicate()
    left = re.findall(r"data +(\S+)", said) + [f"/proc/{it}" for it in processes]
    assert process.returncode == 0 and not any(map(os.path.exists, left)), left


class Tab:
    """A browser profile. It fails on script errors and on requests to other hosts."""

    def __init__(self, browser: Browser, cluster: Cluster, shots: Path | None = None) -> None:
        self.url, self.shots = f"http://{cluster.console}/", shots
        self.page = browser.new_page(viewport={"width": 1360, "height": 820})
        self.page.set_default_timeout(TIMEOUT_S * 1000)
        self.requests: list[str] = []
        self.errors: list[str] = []
        self.page.on("request", lambda request: self.requests.append(request.url))
        self.page.on("pageerror", lambda error: self.errors.append(str(error)))

    def log_in(self, user: str = "", password: str = "") -> None:
        """Tries again if a node on a busy machine has answered too late."""
        self.open("")
        for _ in range(10):
            self.page.fill("[name=user]", user)
            self.page.fill("[name=password]", password)
            with self.page.expect_navigation():
                self.page.click("button")
            if not self.page.locator(".login [role=alert]", has_not_text="Wrong").count():
                return

    def open(self, name: str) -> None:
        response = self.page.goto(self.url + name)
        assert response and response.ok, self.page.content()
        assert "default-src 'none'" in response.headers["content-security-policy"]
        assert self.page.locator("main img").count() == 0, "a client's text became markup"
        assert not self.errors, self.errors
        assert all(url.startswith(self.url) for url in self.requests), self.requests

    def sees(self, selector: str, *texts: str | re.Pattern[str]) -> None:
        """Waits without reloading: the page must update itself."""
        for text in texts:
            expect(self.page.locator(selector)).to_contain_text(text)

    def tour(self, state: str) -> None:
        for name in reversed(PAGES):
            self.open(name)
            if self.shots:
                self.page.screenshot(path=self.shots / f"{state}-{name}.png")


def check_healthy(tab: Tab, cluster: Cluster) -> None:
    cluster.send("XGROUP CREATE orders billing 0 MKSTREAM", "OK|BUSYGROUP")
    for number in range(1, 8):
        cluster.send(f"XADD orders {number}-0 item book", f"{number}-0|smaller")
    cluster.send("SELECT 3\nSET shop:cart book", "OK\nOK")
    tab.log_in()
    tab.sees("#health", "Healthy")
    tab.sees("#tolerance", "1 node", "any one zone")
    tab.sees("#restorable", re.compile(r"\d\d:\d\d:\d\d UTC"))
    cluster.send("HOTKEYS START METRICS 2 CPU NET", "OK|already")
    tab.page.goto("about:blank")
    cluster.send("CONFIG SET slowlog-log-slower-than 0")
    cluster.send(f"CLIENT SETNAME name{MARKUP}\nSETRANGE key{MARKUP} 3000000 x", "3000001")
    cluster.send("CONFIG SET slowlog-log-slower-than -1")
    tab.open("overview")
    tab.sees("main", "quorum", "slowlog-log-slower-than changed")
    tab.open("commands")
    tab.sees("#hot", f"key{MARKUP}")
    tab.sees("#slow", f"SETRANGE key{MARKUP}", f"name{MARKUP}")
    tab.sees("#hot", "has been tracking keys")
    tab.open("keys")
    tab.sees("#scan", "pauses until HOTKEYS has stopped")
    cluster.send("HOTKEYS STOP")
    tab.sees("#big tr:nth-child(2)", f"key{MARKUP}", "MiB")
    tab.sees("#big", "shop:cart")
    tab.sees("#groups tr:nth-child(2)", "billing", re.compile(r"7\s*$"))
    cluster.send("CONFIG SET local-settings slowlog-max-len slowlog-max-len 500")
    tab.open("nodes")
    tab.sees("main", "zone-c", "node 1 names slowlog-max-len")
    tab.sees("main", "Disk free")
    tab.open("metrics")
    tab.sees("#percentiles", "quorum", re.compile(r"\d (µs|ms)"))
    tab.open("backups")
    tab.sees("#ranges", re.compile(r"\d\d:\d\d:\d\d"))
    tab.sees("main", "1 base backup", "Primary")
    tab.open("events?leader")
    assert set(tab.page.locator("td .tag").all_inner_texts()) == {"leader"}
    tab.tour("healthy")


def check_rights(tab: Tab, cluster: Cluster) -> None:
    rights = "+info +nodes|list +nodes|shards +nodes|settings +nodes|events"
    cluster.send(f"ACL SETUSER shop on >a&b=c ~shop:* {rights} +scan +type +memory +select")
    tab.log_in("shop", "wrong")
    tab.sees("[role=alert]", "Wrong user name or password")
    expect(tab.page.locator("[name=user]")).to_have_value("shop")
    tab.log_in("shop", "a&b=c")
    tab.open("commands")
    tab.sees("#slow", "needs +slowlog|get")
    tab.open("keys")
    tab.sees("#scan", "was not scanned", "%R~*")
    tab.sees("#big", "Unknown, since the scan is incomplete")
    assert "orders" not in tab.page.content()
    cluster.send("ACL SETUSER shop -@all +info +nodes|list")
    tab.sees("#scan", "needs +scan")
    tab.open("nodes")
    tab.sees("main", "Unknown. This user needs +nodes|settings")
    tab.open("events")
    tab.sees("main", "needs +nodes|events")
    cluster.send("ACL SETUSER shop resetpass >new\nCLIENT KILL USER shop", r"OK\n\d")
    tab.sees("body", "no longer accepts your login")
    tab.page.fill("[name=user]", "shop")
    tab.page.fill("[name=password]", "new")
    tab.page.click("button")
    tab.sees("h1", "Events")
    cluster.send("ACL DELUSER shop", "^[01]")
    tab.sees("body", "Log in as")
    tab.page.close()


def check_activity(tab: Tab, cluster: Cluster) -> None:
    """The important row is first, names are as written, and a finished scan does not go stale."""
    tab.open("commands")
    tab.sees("#hot", "That run has ended")
    spin = "EVAL 'local i = 0 while i < 200000 do i = i + 1 end' 0\n"
    cluster.send(f"CONFIG SET slowlog-log-slower-than 0\n{spin * 25}PING", "PONG")
    tab.sees("#slow", "rank lower")
    tab.open("keys")
    unknown = "XADD gaps 1 a b\nXADD gaps 2 a b\nXADD gaps 3 a b\nXDEL gaps 2\n"
    unknown += "".join(f"XGROUP CREATE gaps g{number} 1\n" for number in range(25))
    names = ["उपयोगकर्ता:कुंजी", "cafe\u0301 ❤️", "two  spaces", "ж" * 200 + ":1", "ж" * 200 + ":2"]
    writes = "".join(f'SETRANGE "{name}" 100000 x\n' for name in names)
    cluster.send(f"CONFIG SET slowlog-log-slower-than -1\n{unknown}{writes}PING", "PONG")
    tab.sees("#groups", "rank lower")
    tab.sees("#groups tr:nth-child(2)", "billing")
    tab.sees("#big", "ж…ж", "ж:1", "ж:2")
    shown = tab.page.locator("#big code").all_inner_texts()
    assert set(names[:3]) <= set(shown), shown
    cluster.send("FLUSHALL")
    tab.sees("#big", "No keys found")


def check_backups(tab: Tab, cluster: Cluster) -> None:
    rehearse = [cluster.ctl, "archive", "rehearse", "--at", f"127.0.0.1:{cluster.port}"]
    subprocess.run(rehearse, check=True, capture_output=True)
    tab.open("backups")
    tab.sees("#bases", "rehearsal passed")
    words = shlex.split(tab.page.inner_text("#bases code"))
    subprocess.run([cluster.ctl, *words[1:]], check=True, capture_output=True)
    archive, aside = cluster.data / "archive", cluster.data / "aside"
    archive.rename(aside)
    archive.write_text("")
    tab.sees("#ranges", "FAILS")
    archive.unlink()
    aside.rename(archive)
    expect(tab.page.locator("#ranges .banner")).to_have_count(0)


def check_screens(tab: Tab) -> None:
    """No card has content beyond its edge."""
    cut = "cards => cards.filter(it => it.scrollWidth > it.clientWidth).map(it => it.innerText)"
    for width in (390, 1280):
        tab.page.set_viewport_size({"width": width, "height": 820})
        for name in ("nodes", "events", "keys", "overview"):
            tab.open(name)
            assert not tab.page.locator(".card").evaluate_all(cut), (width, name)
        expect(tab.page.locator(".finding", has_text="is down")).to_be_in_viewport()


def check_origins(tab: Tab, cluster: Cluster) -> None:
    [cookie] = tab.page.context.cookies()
    assert cookie["httpOnly"] and cookie["sameSite"] == "Strict"

    def status(method: str, path: str, headers: dict[str, str]) -> int:
        connection = http.client.HTTPConnection(cluster.console)
        login = {"Cookie": f"{cookie['name']}={cookie['value']}"}
        connection.request(method, path, headers=login | headers)
        return connection.getresponse().status

    assert status("GET", "/keys", {}) == 200
    assert status("GET", "/keys", {"Cookie": ""}) == 303
    assert status("GET", "/keys", {"Cookie": f"a=\xe9; {cookie['name']}={cookie['value']}"}) == 200
    # Another console behind another tunnel has a cookie of its own.
    assert status("GET", "/keys", {"Host": "127.0.0.1:1"}) == 303
    assert status("GET", "/keys", {"Host": "other.example"}) == 403
    assert status("GET", "/keys", {"Sec-Fetch-Site": "same-site"}) == 403
    assert status("POST", "/login", {"Origin": "http://other.example"}) == 403
    assert status("POST", "/logout", {}) == 403
    tab.page.click("text=Log out")
    tab.sees("body", "Log in as")
    assert status("GET", "/keys", {}) == 303


def check_outage(tab: Tab, cluster: Cluster) -> None:
    # The console was given only this node's address.
    cluster.kill(1)
    tab.log_in()
    tab.sees("#health", "Degraded")
    tab.sees("#tolerance", "No node")
    tab.sees("main", "Node 1 is down", "node 1 is unreachable")
    assert "remove-node" not in tab.page.content()
    tab.open("backups")
    tab.sees("#bases", "rehearsal passed")
    check_screens(tab)
    tab.tour("degraded")
    button = tab.page.locator(".finding", has_text="Node 1 is down").locator("button")
    button.focus()
    cluster.kill(2)
    tab.sees("#health", "Unavailable")
    expect(button).to_be_focused()
    tab.sees("#served", "–")
    tab.page.context.clear_cookies()
    tab.sees("body", "Log in as")
    tab.log_in()
    tab.sees("main", "1 of 3 voters connected, and needs 2", "node 1 is unreachable")
    assert "force-quorum" not in tab.page.content()
    tab.open("keys")
    tab.sees("#big", "Unknown without a leader")
    tab.tour("outage")
    cluster.kill(3)
    tab.sees("#health", "Unreachable")
    tab.open("commands")
    tab.sees("#slow", "Node 3 is missing here")
    tab.open("events")
    tab.sees("main", "No node answers")
    tab.tour("unreachable")


def check_start(tab: Tab, cluster: Cluster) -> None:
    """The first login works without node 1. A server that is still starting then takes its port."""
    cluster.kill(1)
    tab.log_in()
    tab.sees("main", "Node 1 is down")
    flags = f"--port {cluster.port} --peer-port {free_ports(1)} --join 127.0.0.1:{free_ports(1)}"
    words = [*flags.split(), "--cluster-token", "0" * 32, "--dir", cluster.data / "starting"]
    with subprocess.Popen([Path(cluster.ctl).with_name("quoring"), *words]) as server:
        try:
            tab.sees("main", "Node 1 is starting", "waits for its cluster")
        finally:
            server.kill()
    tab.page.close()


def check_spread(tab: Tab, cluster: Cluster) -> None:
    cluster.send("NODES SPREAD")
    tab.log_in()
    tab.sees("main", "Leaders are spread", "256 of 256 shards served", "leader of shard")
    tab.tour("spread")
    cluster.kill(3)
    tab.open("shards")
    expect(tab.page.locator(".tiles .warn")).to_have_count(256)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ctl")
    parser.add_argument("--screenshots", type=Path)
    options = parser.parse_args()
    expect.set_options(timeout=TIMEOUT_S * 1000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=shutil.which("chromium"),
            args=["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
        )
        with dev(options.ctl, "-- --archive-every 500ms --election-timeout-ms 3000") as cluster:
            tab = Tab(browser, cluster, options.screenshots)
            check_healthy(tab, cluster)
            check_rights(Tab(browser, cluster), cluster)
            check_activity(tab, cluster)
            check_backups(tab, cluster)
            check_origins(tab, cluster)
            check_outage(tab, cluster)
        expect(tab.page.locator("#stale")).to_be_visible()
        expect(tab.page).to_have_title(re.compile("Out of date"))
        tab.page.close()
        with dev(options.ctl, "") as cluster:
            check_start(Tab(browser, cluster), cluster)
        flags = "--shards 256 -- --archive= --cluster-enabled yes --election-timeout-ms 1500"
        with dev(options.ctl, flags) as cluster:
            check_spread(Tab(browser, cluster, options.screenshots), cluster)
    print("the console passed")


if __name__ == "__main__":
    main()
