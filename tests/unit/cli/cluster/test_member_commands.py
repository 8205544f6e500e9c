"""The commands for members do not take the list of a member that lags for the truth."""

import asyncio
from typing import Any

import click
import pytest
from click.testing import CliRunner

from balancer.cli.cluster.members import _find
from balancer.cli.main import main
from balancer.cluster.store.responses import Member
from tests.support.cluster.coordination_fake import FakeGateway, ok, refused

OLD, NEW = Member(ID=1, name="n1"), Member(ID=2, name="n2")


class Lagging:
    async def members(self, *, linearizable: bool = False) -> tuple[Member, ...]:
        return (OLD, NEW) if linearizable else (OLD,)


def test_a_member_is_unknown_only_if_the_newest_list_lacks_it() -> None:
    client: Any = Lagging()
    assert asyncio.run(_find(client, "n2")) == NEW
    with pytest.raises(click.ClickException, match=r"there is no member 'n3'; there are: n1 \(1\), n2 \(2\)"):
        asyncio.run(_find(client, "n3"))


@pytest.mark.parametrize("agreed", [True, False])
def test_a_list_that_no_majority_has_confirmed_comes_with_a_warning(agreed: bool) -> None:
    async def scenario() -> None:
        async with FakeGateway() as gateway:
            listed = ok(members=[{"ID": "1", "name": "n1"}])
            gateway.on("/v3/cluster/member/list", listed if agreed else refused(400, 9, "no majority"), listed)
            words = ["cluster", "--endpoints", gateway.url, "members"]
            result = await asyncio.to_thread(CliRunner().invoke, main, words)
            assert (result.exit_code, "n1" in result.stdout, "may be old" in result.stderr) == (0, True, not agreed)
            assert gateway.bodies("/v3/cluster/member/list")[0] == {"linearizable": True}

    asyncio.run(scenario())


@pytest.mark.parametrize(("refusal", "exit_code", "tries"), [("member 2 has not caught up", 0, 2), ("other", 1, 1)])
def test_promote_waits_only_for_a_member_that_lags(refusal: str, exit_code: int, tries: int) -> None:
    async def scenario() -> None:
        async with FakeGateway() as gateway:
            gateway.on("/v3/cluster/member/list", ok(members=[{"ID": "2", "name": "n2", "isLearner": True}]))
            gateway.on("/v3/cluster/member/promote", refused(400, 9, refusal), ok())
            words = ["cluster", "--endpoints", gateway.url, "members", "promote", "n2"]
            result = await asyncio.to_thread(CliRunner().invoke, main, words)
            assert (result.exit_code, len(gateway.bodies("/v3/cluster/member/promote"))) == (exit_code, tries)

    asyncio.run(scenario())


@pytest.mark.parametrize(
    ("guess", "hint"),
    [
        ("member list", "`balancer cluster members`"),
        ("members list", "`balancer cluster members`"),
        ("member add n2", "members promote NAME"),
        ("member add n4", "If `members` is a list, start the new machine"),
        ("endpoint health", "`balancer cluster status`"),
        ("stats", "Did you mean 'status'?"),
    ],
)
def test_a_guessed_command_gets_a_hint(guess: str, hint: str) -> None:
    result = CliRunner().invoke(main, ["cluster", *guess.split()])
    assert (result.exit_code, hint in result.stderr) == (2, True)
