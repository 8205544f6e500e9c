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
