"""`notify` with a real daemon and a real receiver."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import PATIENCE, configuration, get, metric, problems_of
from tests.support.daemons.scripted import Message, Origin, Talk, ok
from tests.support.daemons.upgrades import upgrade

HOOK = "/hooks/very_secret"


class Site:
    """Two backends, of which the second can fail its checks, and a receiver."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.receiver, steady, self.backend = (stack.enter_context(Origin()) for _ in range(3))
        text = configuration(workers=1, ports=[steady.port, self.backend.port])
        text["pools"]["origins"]["health_check"] = {"path": "/up", "interval": "200ms"}
        text["notify"] = {"url": "${CHAT_WEBHOOK}", "after": "1s"}
        url = f"http://bot:very_secret@127.0.0.1:{self.receiver.port}{HOOK}?key=very_secret"
        self.daemon = stack.enter_context(Daemon(text, folder, environ={"CHAT_WEBHOOK": url}))

    def told(self, part: str) -> list[dict[str, Any]]:
        """Return the problems of backends. A test that runs as root also gets a message about that."""
        messages = [json.loads(each.body) for each in self.receiver.seen(HOOK)]
        return [problem for message in messages for problem in message[part] if problem["backend"]]

    def send_test(self) -> subprocess.CompletedProcess[str]:
        line = [sys.executable, "-m", "balancer", "notify", "test", "--admin", self.daemon.admin]
        return subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE, check=False)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(tmp_path_factory.mktemp("notify"), stack)


def refuse(talk: Talk, asked: Message) -> bool:
    talk.send(ok(f"Cannot POST {asked.target}".encode(), status="404 Not Found"))
    return False


def test_the_command_reports_what_the_receiver_did_without_the_url(site: Site) -> None:
    site.receiver.on(HOOK, refuse)
    refused = site.send_test()
    assert refused.returncode == 1
    assert "the status 404" in refused.stderr
    assert problems_of(site.daemon, "notify_fails") == [
        "the webhook answers with the status 404 (Cannot POST /hooks/***_***?key=***_***)"
    ]
    del site.receiver.scripts[HOOK]
    assert site.send_test().returncode == 0
    [*_, request] = [each for each in site.receiver.seen(HOOK) if b"this is a test" in each.body]
    assert (request.method, request.target) == ("POST", f"{HOOK}?key=very_secret")
    assert request.field("content-type") == "application/json"
    assert request.field("authorization") == "Basic Ym90OnZlcnlfc2VjcmV0"
    assert wait_until(lambda: not problems_of(site.daemon, "notify_fails"), PATIENCE)
    assert "very_secret" not in refused.stderr + site.daemon.stderr + site.daemon.stdout


def test_an_upgrade_repeats_no_message_and_loses_no_end(site: Site) -> None:
    daemon = site.daemon
    site.backend.on("/up", refuse)
    assert wait_until(lambda: site.told("began"), PATIENCE)
    used = metric(daemon, "balancer_worker_cpu_seconds_total")
    assert upgrade(daemon)[0] == 200
    assert wait_until(lambda: len(daemon.supervisors()) == 1, PATIENCE)
    assert get(daemon.address("web"), "/")[0] == 200
    del site.backend.scripts["/up"]
    assert wait_until(lambda: site.told("ended"), PATIENCE)
    assert [len(site.told(part)) for part in ("began", "ended")] == [1, 1]
    assert metric(daemon, "balancer_worker_cpu_seconds_total") > used > 0
    assert metric(daemon, "balancer_worker_resident_memory_bytes") > 1_000_000
