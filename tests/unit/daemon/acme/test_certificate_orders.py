"""How the supervisor orders, saves and uses automatic certificates. The certificate process is a fake."""

import asyncio
import errno
import os
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, cast

import pytest

from balancer.config.model import Config
from balancer.daemon.acme import certificate_orders, storage
from balancer.daemon.acme.automatic_certificates import PLACEHOLDER
from balancer.daemon.acme.certificate_process import CertificateProcess
from balancer.daemon.acme.messages import Answer, Failed, Made, MakePlaceholder, Question
from balancer.daemon.part import NotUsableError
from balancer.telemetry import metrics
from tests.support.network.certificates import issued
from tests.support.running.polling import until
from tests.unit.daemon.acme.scene import Scene

PATIENCE = 20.0


def run(scene: Callable[[], Scene], work: Callable[[Scene], Awaitable[None]]) -> None:
    async def all_of_it() -> None:
        it = scene()
        await it.reapply()
        it.used.clear()
        task = asyncio.create_task(it.certificates.run())
        async with asyncio.timeout(PATIENCE):
            await work(it)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    asyncio.run(all_of_it())


def test_a_certificate_replaces_the_placeholder_and_is_kept(tmp_path: Path) -> None:
    pair = issued("a.com")

    async def first(it: Scene) -> None:
        assert it.shown == [PLACEHOLDER]
        await it.used.wait()
        assert it.shown == ["a.com.pem"]
        assert it.workers.known == {}, "the answers end with the order"
        assert [one.failures for one in it.certificates.statuses()] == [0]

    async def after_a_restart(it: Scene) -> None:
        assert it.shown == ["a.com.pem"]
        await asyncio.sleep(0.05)
        assert it.asked == []

    run(lambda: Scene(tmp_path, pair), first)
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert {path.stat().st_mode & 0o777 for path in files} == {0o600}
    run(lambda: Scene(tmp_path), after_a_restart)


def test_each_name_has_its_own_order_and_the_account_is_used_again(tmp_path: Path) -> None:
    async def work(it: Scene) -> None:
        await until(lambda: len(it.shown) == 2)
        assert [order.host for order in it.asked] == ["a.com", "b.com"]
        assert [order.account is None for order in it.asked] == [True, False]

    run(lambda: Scene(tmp_path, issued("a.com"), issued("b.com"), hosts="a.com, b.com"), work)


def test_no_certificate_is_ordered_without_its_folder(tmp_path: Path) -> None:
    """Without the folder, the certificate would be lost at the next start."""
    (tmp_path / "file").write_text("")

    async def work(it: Scene) -> None:
        await until(lambda: it.certificates.warnings())
        assert f"{tmp_path}/file" in it.certificates.warnings()[0]
        assert " cannot be used: Not a directory" in it.certificates.warnings()[0]
        assert it.asked == []

    run(lambda: Scene(tmp_path / "file" / "below"), work)


def test_a_failed_order_is_repeated_when_an_operator_reloads(tmp_path: Path) -> None:
    async def work(it: Scene) -> None:
        await until(lambda: it.certificates.warnings())
        (warning,) = it.certificates.warnings()
        assert warning.startswith("a.com: there is no certificate yet: no route to host; the next attempt is at ")
        assert it.shown == [PLACEHOLDER]
        (path,) = (str(path.with_suffix(".pem")) for path in tmp_path.rglob("a.com.json"))
        assert it.counted.values(metrics.CERTIFICATE_ORDER_FAILURES, (path,))[0] == 1
        it.certificates.retry()
        await it.used.wait()
        assert it.certificates.warnings() == []
        assert [order.challenge for order in it.asked] == ["http", "tls"], "the listener for http may be internal"

    run(lambda: Scene(tmp_path, Failed("no route to host"), issued("a.com")), work)


def test_a_reload_does_not_shorten_a_pause_that_the_authority_demands(tmp_path: Path) -> None:
    async def work(it: Scene) -> None:
        await until(lambda: it.certificates.warnings())
        it.certificates.retry()
        await asyncio.sleep(0.05)
        assert len(it.asked) == 1

    run(lambda: Scene(tmp_path, Failed("too many orders", wait=7200.0)), work)


def test_frequent_reloads_do_not_exhaust_the_attempts_that_an_authority_allows(tmp_path: Path) -> None:
    async def work(it: Scene) -> None:
        for orders in (1, 2, 3, 3, 3):
            await until(lambda orders=orders: it.certificates.statuses()[0].failures == orders)
            it.certificates.retry()
        await asyncio.sleep(0.05)
        assert len(it.asked) == 3
        assert "1970" not in it.certificates.warnings()[0]

    run(lambda: Scene(tmp_path, *[Failed("the name has no address")] * 6), work)


def test_a_reload_does_not_wait_for_an_order(tmp_path: Path) -> None:
    """An authority can take minutes, and the new configuration needs a placeholder from another process."""

    async def work() -> None:
        it = Scene(tmp_path)
        cast(Any, it.certificates._process).ask = None
        async with asyncio.timeout(PATIENCE):
            await it.reapply()
        assert it.shown == [PLACEHOLDER]

    asyncio.run(work())


def test_a_configuration_without_any_certificate_is_refused_with_the_reason(tmp_path: Path) -> None:
    async def no_process(question: Question) -> Answer:
        return Failed("the certificate process ended with exit code 1")

    async def work() -> None:
        it = Scene(tmp_path)
        cast(Any, it.certificates._placeholders).ask = no_process
        with pytest.raises(NotUsableError, match="web: there is no certificate yet, and the certificate process ended"):
            await it.reapply()

    asyncio.run(work())


def test_a_dry_run_does_not_change_the_status(tmp_path: Path) -> None:
    async def work(it: Scene) -> None:
        other = Scene(tmp_path, hosts="b.com")
        await it.certificates.expand(other.file)
        assert [one.host for one in it.certificates.statuses()] == ["a.com"]

    run(lambda: Scene(tmp_path, Failed("no route to host")), work)


@pytest.mark.parametrize(("name", "usage"), [("b.com", "serverAuth"), ("a.com", "clientAuth")])
def test_a_certificate_that_workers_would_refuse_is_not_used(tmp_path: Path, name: str, usage: str) -> None:
    async def work(it: Scene) -> None:
        await until(lambda: it.certificates.warnings())
        assert "does not fit the order" in it.certificates.warnings()[0]
        assert it.shown == [PLACEHOLDER]

    run(lambda: Scene(tmp_path, issued(name, usage=usage)), work)


def test_no_certificate_is_ordered_if_it_could_not_be_saved(tmp_path: Path) -> None:
    (tmp_path / "file").touch()

    async def work(it: Scene) -> None:
        await until(lambda: it.certificates.warnings())
        assert it.asked == []

    run(lambda: Scene(tmp_path / "file" / "folder"), work)


def test_a_certificate_that_could_not_be_saved_is_saved_later(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, the certificate would be lost at the next restart if the disk was full for a moment."""
    monkeypatch.setattr(certificate_orders, "_SAVE_AGAIN", 0.01)
    write, full = storage.write, [True] * 3

    def written(path: str, content: bytes) -> None:
        if path.endswith(".pem") and full:
            full.pop()
            raise OSError(errno.ENOSPC, "No space left on device")
        write(path, content)

    monkeypatch.setattr(storage, "write", written)

    async def work(it: Scene) -> None:
        await until(lambda: [*tmp_path.rglob("a.com.pem")])
        assert it.shown == ["a.com.pem"]
        assert len(it.asked) == 1

    run(lambda: Scene(tmp_path, issued("a.com")), work)


def test_a_new_daemon_notices_the_certificate_that_the_old_daemon_has_ordered(tmp_path: Path) -> None:
    """The new daemon reads the folder before the old daemon has saved the certificate there."""

    async def work(it: Scene) -> None:
        await it.used.wait()
        assert it.shown == ["a.com.pem"]
        assert it.asked == []

    def later() -> Scene:
        it = Scene(tmp_path)
        make = it.certificates.expand

        async def expand(config: Config) -> Config:
            made = await make(config)
            (folder,) = (os.path.dirname(path) for path in it.certificates._known)
            os.makedirs(folder, exist_ok=True)
            pair = issued("a.com")
            Path(folder, "a.com.pem").write_bytes(pair.cert + pair.key)
            return made

        cast(Any, it.certificates).expand = expand
        return it

    run(later, work)


@pytest.mark.ci
def test_a_request_to_the_certificate_process_fails_if_this_process_is_killed() -> None:
    async def work() -> None:
        process = CertificateProcess()
        assert isinstance(await process.ask(MakePlaceholder()), Made)
        running = process._running
        assert running is not None
        running.process.kill()
        answer = await process.ask(MakePlaceholder())
        assert isinstance(answer, Failed)
        assert "ended with signal SIGKILL" in answer.reason
        assert isinstance(await process.ask(MakePlaceholder()), Made)
        process.close()
        await asyncio.gather(*process._reaping.running)

    asyncio.run(work())


@pytest.mark.ci
def test_the_failure_reason_contains_the_exception_of_the_certificate_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "cryptography.py").write_text('raise ImportError("no libssl")')
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))

    async def work() -> None:
        answer = await CertificateProcess().ask(MakePlaceholder())
        assert answer == Failed("the certificate process ended with exit code 1: ImportError: no libssl")

    asyncio.run(work())
