"""All balancers of a cluster use the same secret for sticky sessions."""

import asyncio
import os
from contextlib import suppress
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from balancer.admin.changes import ReloadResult
from balancer.config import model
from balancer.config.model.sticky import SHARED_SECRET, Sticky
from balancer.fleet.keys import SESSIONS
from balancer.fleet.saved.session_secret import SessionSecret
from balancer.fleet.shared.shared_session_secret import EVERY, SharedSessionSecret
from balancer.telemetry import events
from tests.support.daemons.saved_files import loaded
from tests.unit.fleet.virtual_store import Store, run

STICKY = model.Config(listeners=(), routes=(), pools=(model.Pool(name="p", sticky=Sticky()),))


class Balancer:
    """A balancer with its secret. `given` has the secrets that its workers got."""

    def __init__(self, store: Store, name: str, folder: Path) -> None:
        place = folder / name
        place.mkdir(exist_ok=True)
        self.secret = SessionSecret(loaded(place / "session-secret"))
        self.given: list[str] = []
        self.refusals = 0  # the workers refuse this many more attempts
        self.shared = SharedSessionSecret(store.keys(name), self.secret, self.reapply)
        self.task = asyncio.ensure_future(self.shared.run())

    async def reapply(self) -> ReloadResult:
        if self.refusals:
            self.refusals -= 1
            return ReloadResult(False, 1, [], ["a worker has died"])
        self.given.append(self.secret.text)
        return ReloadResult(True, 2, [], [])

    async def end(self) -> None:
        self.task.cancel()
        with suppress(asyncio.CancelledError):
            await self.task


def test_balancers_use_the_first_published_secret_and_also_accept_their_own_secret(tmp_path: Path) -> None:
    async def scene(store: Store) -> None:
        first, second = Balancer(store, "n1", tmp_path), Balancer(store, "n2", tmp_path)
        of_first, of_second = first.secret.text, second.secret.text
        client, _ = store.client()
        await asyncio.sleep(1)
        assert await client.get(SESSIONS.prefix) is None, "no pool needs a secret yet"
        first.shared.configure(STICKY)
        await asyncio.sleep(1)
        second.shared.configure(STICKY)
        await asyncio.sleep(2 * EVERY)
        assert first.secret.text == of_first
        assert second.secret.text == f"{of_first}\n{of_second}"
        assert (first.given, second.given) == ([], [second.secret.text])
        again = SessionSecret(loaded(tmp_path / "n2" / "session-secret"))
        assert again.text == second.secret.text, "it is saved for the next start"
        await first.end()
        await second.end()

    run(scene)


def test_the_workers_get_the_secret_later_if_they_cannot_take_it_now(tmp_path: Path) -> None:
    async def scene(store: Store) -> None:
        first, second = Balancer(store, "n1", tmp_path), Balancer(store, "n2", tmp_path)
        first.shared.configure(STICKY)
        await asyncio.sleep(1)
        second.refusals = 2
        second.shared.configure(STICKY)
        await asyncio.sleep(4 * EVERY)
        assert second.given == [second.secret.text]
        await first.end()
        await second.end()

    run(scene)


@pytest.mark.parametrize("value", [b"", b"{}", b'{"version": 2}', b'{"version": 1, "secret": "short"}'])
def test_a_value_that_cannot_be_read_is_reported_once_and_ignored(tmp_path: Path, value: bytes) -> None:
    async def scene(store: Store) -> None:
        client, _ = store.client()
        await client.put(SESSIONS.prefix, value)
        balancer = Balancer(store, "n1", tmp_path)
        before = balancer.secret.text
        balancer.shared.configure(STICKY)
        with capture_logs() as logs:
            await asyncio.sleep(3 * EVERY)
        assert [line["event"] for line in logs] == [events.KEY_IGNORED]
        assert balancer.secret.text == before
        await balancer.end()

    run(scene)


def test_a_secret_that_cannot_be_saved_is_used_and_reported(tmp_path: Path) -> None:
    (tmp_path / "session-secret").mkdir()
    with capture_logs() as logs:
        secret = SessionSecret(loaded(tmp_path / "session-secret"))
        files = secret.files(STICKY)
    assert len(files[SHARED_SECRET]) == 64
    assert {line["event"] for line in logs} == {events.SESSION_SECRET_NOT_SAVED}
    assert secret.files(model.Config(listeners=(), routes=(), pools=())) == {}


def test_only_the_user_of_the_daemon_can_read_the_secret(tmp_path: Path) -> None:
    text = SessionSecret(loaded(tmp_path / "session-secret")).text
    path = tmp_path / "session-secret"
    assert (path.read_text().strip(), os.stat(path).st_mode & 0o777) == (text, 0o600)


def test_a_damaged_secret_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "session-secret"
    for damaged in ("\0" * 65, "abc", "a" * 64 + "\n" + "\0" * 65):
        path.write_text(damaged)
        with capture_logs() as logs:
            text = SessionSecret(loaded(tmp_path / "session-secret")).text
        assert (len(bytes.fromhex(text)), path.read_text()) == (32, f"{text}\n")
        assert "damaged" in logs[0]["error"]
