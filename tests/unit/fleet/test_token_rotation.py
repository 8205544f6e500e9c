"""Which token signs during a rotation, and which admin tokens a cluster token gives."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from balancer.admin.tokens import Access, Tokens
from balancer.config.model import Admin, Bind
from balancer.credentials.cluster_token import ClusterToken, Purpose
from balancer.daemon.admin.generated_token import GeneratedToken
from balancer.daemon.admin.token_files import TokenFiles
from balancer.fleet import token_watch
from balancer.fleet.key_space import KeySpace
from balancer.fleet.presence.report import Report
from balancer.fleet.presence.reports import NOT_REPORTED
from balancer.fleet.token_rotation import TokenRotation, common_token
from balancer.fleet.token_watch import TokenWatch
from tests.support.daemons.saved_files import loaded

OLD, NEW = "0123456789abcdef" * 4, "fedcba9876543210" * 4
BOTH = ClusterToken((NEW, OLD))


def watching(folder: Path, *tokens: str) -> TokenWatch:
    (folder / "cluster.token").write_text("\n".join(tokens))
    return TokenWatch(str(folder / "cluster.token"))


@pytest.mark.parametrize(
    ("reported", "common"),
    [
        ({"a": ["new", "old"], "b": ["old"]}, "old"),
        ({"a": ["new", "old"], "b": ["new", "old"]}, "new"),
        ({"a": ["new", "old"], "b": ["new"]}, "new"),
        ({"b": ["new", "old"], "a": ["old", "new"]}, "old"),
        ({"a": ["new"], "b": []}, None),
        ({"a": ["new"], "b": ["old"]}, None),
    ],
)
def test_all_balancers_write_with_a_token_that_each_has(reported: dict[str, list[str]], common: str | None) -> None:
    assert common_token(reported) == common


def test_the_admin_token_signs_until_all_balancers_have_the_cluster_token(tmp_path: Path) -> None:
    watch = watching(tmp_path, NEW)
    derived = BOTH.keys(Purpose.SIGNING)[0].hex()
    watch.prefer(None)
    assert watch.signers("admin").accepted == ("admin", derived)
    watch.prefer(BOTH.fingerprints[0])
    assert watch.signers("admin").accepted == (derived, "admin")
    assert TokenWatch().signers("admin") == Tokens("admin")


async def test_a_new_token_does_not_write_at_once_and_a_damaged_file_changes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(token_watch, "sleep_about", lambda _: asyncio.sleep(0))
    watch = watching(tmp_path, OLD)
    running = asyncio.create_task(watch.run())
    async with asyncio.timeout(30):
        watching(tmp_path, NEW, OLD)
        while watch.in_file != BOTH:
            await asyncio.sleep(0.001)
        watching(tmp_path, "short")
        while "needs at least" not in watch.problem:
            await asyncio.sleep(0.001)
    running.cancel()
    assert watch.current == ClusterToken((OLD, NEW))
    watch.prefer(BOTH.fingerprints[0])
    assert watch.current == BOTH


@pytest.mark.parametrize(("host", "of_strangers"), [("127.0.0.1", Access.READ), ("10.0.0.1", Access.NONE)])
async def test_a_public_admin_address_is_closed_also_while_the_token_file_is_unusable(
    tmp_path: Path, host: str, of_strangers: Access
) -> None:
    admin, generated = Admin(bind=Bind(host=host, port=9901)), GeneratedToken(loaded(tmp_path / "generated"))
    tokens = await TokenFiles(admin, Tokens(), generated, watching(tmp_path, NEW, OLD)).current()
    assert [tokens.access(f"Bearer {each}") for each in BOTH.admin_tokens] == [Access.FULL] * 2
    assert tokens.access(f"Bearer {NEW}") is tokens.access("") is of_strangers
    unusable = await TokenFiles(admin, Tokens(), generated, watching(tmp_path)).current()
    assert unusable.access("") is of_strangers


def rotation_of(watch: TokenWatch, link: Mock, reports: Mock, roster: Mock) -> tuple[TokenRotation, AsyncMock]:
    rotation = TokenRotation(KeySpace(link, watch, lambda: asyncio.sleep(0, watch.signers(None))), reports, roster)
    rotation._renewal = AsyncMock(**{"renew.return_value": 0})
    return rotation, rotation._renewal.renew


async def test_the_stored_values_are_read_at_once_after_an_interruption(tmp_path: Path) -> None:
    watch, reached = watching(tmp_path, NEW, OLD), asyncio.Event()
    link = Mock(keep=lambda _, life: life(reached.set))
    link.name = "n1"
    reports = Mock(of_live=lambda: {"n1": Report(release="", tokens=BOTH.fingerprints)})
    rotation, renew = rotation_of(watch, link, reports, Mock())
    for _ in range(2):
        reached.clear()
        running = asyncio.create_task(rotation.run())
        await asyncio.wait_for(reached.wait(), 10)
        running.cancel()
    assert renew.await_count == 2


async def settled(watch: TokenWatch, roster: Mock, **others: tuple[str, ...]) -> TokenRotation:
    """Return the rotation of n1, after it has read the stored values. `others` has the tokens of running balancers."""
    reached = asyncio.Event()
    link = Mock(keep=lambda _, life: life(reached.set))
    link.name = "n1"
    live = {name: Report(release="", tokens=each) for name, each in {"n1": watch.fingerprints, **others}.items()}
    rotation, _ = rotation_of(watch, link, Mock(of_live=lambda: live), roster)
    running = asyncio.create_task(rotation.run())
    await asyncio.wait_for(reached.wait(), 10)
    running.cancel()
    return rotation


@pytest.mark.parametrize(
    ("is_current", "missing", "of_other", "text"),
    [
        (True, [], BOTH.fingerprints, "is no longer needed"),
        (True, [], BOTH.fingerprints[:1], "is no longer needed"),
        (True, [], BOTH.fingerprints[1:], "is missing at n2"),
        (True, ["n3"], BOTH.fingerprints, "balancers that are not running: n3"),
        (False, [], BOTH.fingerprints, "does not reach its cluster"),
    ],
)
async def test_the_old_token_is_needed_until_each_balancer_was_seen_with_the_new_one(
    tmp_path: Path, is_current: bool, missing: list[str], of_other: tuple[str, ...], text: str
) -> None:
    roster = Mock(is_current=is_current, last_missing=lambda: missing)
    [problem] = (await settled(watching(tmp_path, NEW, OLD), roster, n2=of_other)).problems()
    assert text in problem.text


async def test_the_stored_values_are_read_once_with_a_single_token(tmp_path: Path) -> None:
    rotation = await settled(watching(tmp_path, NEW), Mock(last_missing=lambda: ["n3"]))
    assert (rotation._renewal.renew.await_count, rotation.problems()) == (1, [])


def test_the_admin_token_signs_as_soon_as_one_balancer_reports_no_token(tmp_path: Path) -> None:
    watch = watching(tmp_path, NEW)
    live = {"n1": Report(release="", reason=NOT_REPORTED), "n2": Report(release="")}
    assert not rotation_of(watch, SimpleNamespace(name="n1"), Mock(of_live=lambda: live), Mock())[0].agree()
    assert watch.signers("admin").full == "admin"
