"""`notify`: which messages a receiver gets while backends die and return."""

import json
import os
from typing import Any

import pytest

from balancer.daemon.notify import notifier
from balancer.daemon.notify.webhook import WebhookError
from tests.support.virtual.daemon import VirtualDaemon

USER = "user: root" if os.geteuid() == 0 else ""  # otherwise, running as root is a problem
FILE = """
{user}
notify: {{url: "https://chat.test/hooks/SECRET", {notify}}}
pools: {{app: {{backends: [10.0.0.1:80, 10.0.0.2:80, 10.0.0.3:80], health_check: {check}}}}}
"""


def file(notify: str = "", check: str = "/healthz") -> str:
    return FILE.format(user=USER, notify=notify, check=check)


class Receiver:
    """Stands in for the HTTP request, which the tests with a real daemon cover."""

    def __init__(self, virtual: VirtualDaemon) -> None:
        self._virtual = virtual
        self.messages: list[dict[str, Any]] = []
        self.attempts: list[float] = []
        self.error: WebhookError | None = None

    async def post(self, _settings: object, body: bytes) -> None:
        self.attempts.append(self._virtual.now)
        if self.error is not None:
            raise self.error
        self.messages.append(json.loads(body))

    def told(self) -> list[tuple[int, int]]:
        return [(each["began_total"], each["ended_total"]) for each in self.messages]


@pytest.fixture
def receiver(virtual: VirtualDaemon, monkeypatch: pytest.MonkeyPatch) -> Receiver:
    made = Receiver(virtual)
    monkeypatch.setattr(notifier, "post", made.post)
    return made


def kinds(virtual: VirtualDaemon) -> set[str]:
    return {problem["kind"] for problem in virtual.admin("/api/v1/status")["problems"]}


@pytest.mark.parametrize("check", ["/healthz", "off"])
def test_one_message_for_a_death_and_one_for_the_return(virtual: VirtualDaemon, receiver: Receiver, check: str) -> None:
    virtual.start(file(check=check))
    dead = virtual.backends()[0]
    virtual.traffic(1, 10)
    dead.crash()
    virtual.traffic(1, 29)
    assert not receiver.messages
    virtual.traffic(1, 40)
    virtual.reload(file("after: 20s", check))
    virtual.traffic(1, 20)
    assert receiver.told() == [(1, 0)]
    dead.connects = "accept"
    virtual.traffic(1, 100)
    assert receiver.told() == [(1, 0), (0, 1)]
    [problem] = receiver.messages[0]["began"]
    assert (problem["pool"], problem["backend"]) == ("app", dead.address)
    assert dead.address in receiver.messages[0]["text"]
    assert problem["remedy"] in receiver.messages[0]["text"]


def test_a_short_restart_is_not_told(virtual: VirtualDaemon, receiver: Receiver) -> None:
    virtual.start(file())
    virtual.backends()[0].crash()
    virtual.advance(20)
    virtual.backends()[0].connects = "accept"
    virtual.advance(120)
    assert not receiver.messages


def test_backends_that_die_together_make_one_message(virtual: VirtualDaemon, receiver: Receiver) -> None:
    virtual.start(file())
    virtual.advance(10)
    for backend in virtual.backends()[:2]:
        backend.crash()
        virtual.advance(4)
    virtual.advance(120)
    assert receiver.told() == [(2, 0)]


def test_a_problem_has_not_ended_when_a_larger_one_covers_it(virtual: VirtualDaemon, receiver: Receiver) -> None:
    virtual.start(file())
    virtual.backends()[0].crash()
    virtual.advance(60)
    for backend in virtual.backends():
        backend.crash()
    virtual.advance(120)
    assert receiver.told() == [(1, 0), (1, 0)]
    assert receiver.messages[1]["began"][0]["kind"] == "pool_down"


@pytest.mark.parametrize(("down", "up", "most"), [(20, 15, 2), (50, 50, 4)])
def test_a_flapping_backend_makes_no_flood(
    virtual: VirtualDaemon, receiver: Receiver, *, down: int, up: int, most: int
) -> None:
    virtual.start(file())
    backend = virtual.backends()[0]
    for _ in range(6):
        backend.crash()
        virtual.advance(down)
        backend.connects = "accept"
        virtual.advance(up)
    virtual.until(lambda: len(receiver.messages) == most)
    virtual.advance(30)
    assert receiver.told() == [(1, 0), (0, 1)] * (most // 2)


def test_a_failing_receiver_shows_in_the_status_and_gets_the_message_later(
    virtual: VirtualDaemon, receiver: Receiver
) -> None:
    virtual.start(file())
    receiver.error = WebhookError("the webhook answers with the status 429", retry_after=100)
    virtual.backends()[0].crash()
    virtual.until(lambda: receiver.attempts)
    assert "notify_fails" in kinds(virtual)
    receiver.error = None
    assert virtual.until(lambda: receiver.messages) >= 99
    virtual.advance(60)
    assert receiver.told() == [(1, 0)]
    assert "notify_fails" not in kinds(virtual)


def test_retries_end_after_an_hour(virtual: VirtualDaemon, receiver: Receiver) -> None:
    def wait(minutes: int) -> int:
        for _ in range(minutes):
            virtual.loop.jump(59)
            virtual.advance(1)
        return len(receiver.attempts)

    virtual.start(file())
    receiver.error = WebhookError("the webhook cannot be reached")
    virtual.backends()[0].crash()
    assert 10 < wait(75) == wait(15) < 25
    assert (len(virtual.events("notify.failed")), len(virtual.events("notify.gave_up"))) == (1, 1)
    receiver.error = None
    virtual.admin("/api/v1/notify/test", "POST", {})
    assert "notify_fails" not in kinds(virtual)


def test_a_reload_switches_it_on_and_off_without_showing_the_url(virtual: VirtualDaemon, receiver: Receiver) -> None:
    without = file().replace("notify:", "#")
    virtual.start(without)
    virtual.admin("/api/v1/notify/test", "POST", {}, error=409)
    virtual.backends()[0].crash()
    answers = []
    for text in (file(), file().replace("SECRET", "SECRET2"), without):
        virtual.write(text)
        answers += [virtual.admin("/api/v1/config"), virtual.admin("/api/v1/reload", "POST", {})]
        virtual.advance(60)
    virtual.backends()[1].crash()
    virtual.advance(60)
    assert receiver.told() == [(1, 0)]
    assert "SECRET" not in repr((answers, virtual.events()))


def test_teams_gets_cards_and_the_test_fails_for_another_format(virtual: VirtualDaemon, receiver: Receiver) -> None:
    path = "workflows/1/triggers/manual/paths/invoke"
    virtual.start(file().replace("hooks/SECRET", path))
    assert virtual.admin("/api/v1/notify/test", "POST", {})["format"] == "teams"
    virtual.backends()[0].crash()
    virtual.advance(120)
    assert [len(each["attachments"]) for each in receiver.messages] == [1, 1]
    virtual.reload(file("format: json").replace("hooks/SECRET", path))
    assert "Teams does not show" in str(virtual.admin("/api/v1/notify/test", "POST", {}, error=409))
