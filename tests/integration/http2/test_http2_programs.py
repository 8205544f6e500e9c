"""Common programs use HTTP/2 while backends are added, removed or die, and while a new daemon replaces the old one."""

import http.client
import json
import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from typing import Any

import pytest
import yaml

from tests.support.daemons.daemon import Daemon, children_of, wait_until
from tests.support.daemons.queries import PATIENCE, configuration, in_flight, metric
from tests.support.daemons.reloads import ConfigFile, by_request
from tests.support.daemons.scripted import Message, Origin, Talk, ok
from tests.support.daemons.upgrades import upgrade
from tests.support.network.certificates import issued
from tests.support.origins.echo_origin import running_origins
from tests.support.real_parts import browser

PAGE = b"""<!doctype html><title>x</title><body><script>
let good = 0, bad = 0, enough = false;
const one = async (name) => {
  try {
    const answer = await fetch(`/part?${name}`, {cache: "no-store"});
    const text = await answer.text();
    text === "part" || text === "last" ? good++ : bad++;
    enough ||= text === "last";
  } catch (error) { bad++; }
};
const part = async (name) => {
  while (!enough) await one(name);
};
// The page is complete when its last image has loaded, so the browser waits for the result.
const last = new Image();
document.body.append(last);
last.src = "OTHER/wait";
Promise.all([...Array(20).keys()].map(part)).then(() => {  // there are always requests under way
  document.title = `${good} good, ${bad} bad`;
  return fetch("/done");
});
</script>"""


def listeners() -> dict[str, Any]:
    pair = issued("test.example")
    tls = {"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]}
    return {"web": {"bind": "127.0.0.1:0", "http2": True}, "secure": {"bind": "127.0.0.1:0", "tls": tls}}


def drain(daemon: Daemon, port: int, state: str) -> None:
    with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=PATIENCE)) as connection:
        path = f"/api/v1/pools/origins/backends/127.0.0.1:{port}"
        connection.request("PATCH", path, json.dumps({"state": state}), daemon.admin_headers)
        assert connection.getresponse().status == 200


@pytest.mark.ci
@pytest.mark.real_part("curl", "h2load", "nghttp")
@pytest.mark.parametrize(
    "seconds", [2, pytest.param(20, marks=[pytest.mark.full, pytest.mark.timeout(300)])], ids=["small", "full"]
)
def test_nothing_fails_while_backends_die_and_the_daemon_is_upgraded(tmp_path: Path, seconds: int) -> None:
    before = set(children_of(os.getpid()))
    with running_origins(3) as ports, ExitStack() as stack:
        processes = sorted(set(children_of(os.getpid())) - before)
        daemon = stack.enter_context(Daemon(configuration(ports=ports, listeners=listeners()), tmp_path))
        url = {name: daemon.listening[name][0] + "/?size=100" for name in ("web", "secure")}
        loads = [
            subprocess.Popen(["h2load", "-c4", "-m10", f"-D{seconds}", each], stdout=subprocess.PIPE, text=True)
            for each in url.values()
        ]
        count = 100 * seconds
        curl = ["curl", "-sk", "-Z", "--parallel-max", "10", "-o", "/dev/null", "-w", "%{http_version} %{http_code}\n"]
        pages = subprocess.Popen([*curl, f"{url['secure']}&[1-{count}]"], stdout=subprocess.PIPE, text=True)
        assert wait_until(lambda: metric(daemon, "balancer_requests_total") > 0, PATIENCE)
        drain(daemon, ports[0], "drain")
        time.sleep(seconds / 4)
        drain(daemon, ports[0], "active")
        os.kill(processes[2], signal.SIGKILL)
        assert upgrade(daemon)[0] == 200
        assert pages.communicate(timeout=PATIENCE)[0].splitlines() == ["2 200"] * count
        for load in loads:
            told = load.communicate(timeout=PATIENCE)[0]
            [counts] = re.findall(r"(\d+) succeeded, (\d+) failed, (\d+) errored, (\d+) timeout", told)
            assert int(counts[0]) > 0
            assert counts[1:] == ("0", "0", "0"), told
        command = ["nghttp", "-ns", url["secure"]]
        shown = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=True).stdout
        assert " 200 " in shown
        assert in_flight(daemon) == 0


class Page(Origin):
    """Serves a page that sends requests until `enough` is set. Its image arrives when the page has finished."""

    def __init__(self) -> None:
        super().__init__()
        self.enough = threading.Event()


@pytest.fixture
def page(part_seconds: float) -> Iterator[Page]:
    rng = Random(1)
    with Page() as origin:

        def wait(talk: Talk, _: Message) -> bool:
            wait_until(lambda: origin.seen("/done"), 200)
            return bool(talk.send(ok()))

        def part(talk: Talk, _: Message) -> bool:
            time.sleep(part_seconds * rng.uniform(0.5, 1.5))  # so that the requests do not come in waves
            return bool(talk.send(ok(b"last" if origin.enough.is_set() else b"part")))

        origin.on("/part", part)
        origin.on("/wait", wait)
        yield origin


@pytest.mark.timeout(300)
@pytest.mark.real_part("chromium")
@pytest.mark.parametrize(
    ("rounds", "part_seconds"), [(1, 0.2), pytest.param(3, 0.02, marks=pytest.mark.full)], ids=["small", "full"]
)
def test_a_browser_notices_neither_reloads_nor_upgrades(tmp_path: Path, page: Page, rounds: int) -> None:
    def go_on() -> None:
        goal = len(page.seen("/part")) + 50
        assert wait_until(lambda: len(page.seen("/part")) > goal, PATIENCE)

    new = configuration(ports=[page.port], listeners=listeners())
    new["listeners"]["other"] = {**new["listeners"]["secure"]}
    new["listeners"]["secure"]["http2"] = {"max_age": "1s"}
    new["pools"]["origins"]["timeouts"] = {"first_byte": "5m"}  # the image waits through all upgrades
    with Daemon(new, tmp_path) as daemon:
        whole = PAGE.replace(b"OTHER", daemon.listening["other"][0].encode())
        page.on("/", lambda talk, _: bool(talk.send(ok(whole, "Content-Type: text/html"))))
        load = browser.command(daemon.listening["secure"][0], tmp_path / "browser")
        running = subprocess.Popen(load, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        try:
            for number in range(rounds):
                go_on()
                new["listeners"]["secure"]["forwarded"] = number % 2 == 0
                ConfigFile(daemon).write(daemon.with_defaults(yaml.safe_dump(new)))
                assert by_request(daemon).ok
                assert upgrade(daemon)[0] == 200, daemon.stderr
            go_on()
            page.enough.set()
            shown = running.communicate(timeout=200)[0]
        finally:
            running.kill()
        assert re.search("<title>[0-9]{3,} good, 0 bad</title>", shown), shown[-200:]
