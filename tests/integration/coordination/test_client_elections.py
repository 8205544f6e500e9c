"""An election works like a lock, in both clients."""

import asyncio
import os
import pickle
from collections.abc import Iterator

import pytest

from balancer.client import Coordination, NotAcquiredError, blocking
from tests.support.daemons.queries import PATIENCE


@pytest.fixture
def client(url: str) -> Iterator[blocking.Coordination]:
    with blocking.Coordination(url, timeout=PATIENCE) as client:
        client.delete_prefix("")
        yield client


def test_an_election_is_a_block_a_decorator_and_has_acquire(client: blocking.Coordination) -> None:
    election = client.election("e")
    with election as leadership:
        assert election.holder().pid == os.getpid()
        assert not election.acquire(blocking=False)
        leadership.proclaim("me")
        assert election.leader().value == b"me"
    assert election(election.locked)()
    assert election.acquire().held
    election.release()
    with election.campaign(), pytest.raises(NotAcquiredError):
        pickle.loads(pickle.dumps(election)).acquire(timeout=0)
    assert election.leader() is None


def test_campaigns_have_the_settings_of_their_election(client: blocking.Coordination) -> None:
    election = client.election("e", value="me", ttl=30, timeout=0)
    for block in (election, election.campaign()):
        with block as leadership:
            assert (election.leader().value, leadership.lease.ttl) == (b"me", 30)
            with pytest.raises(NotAcquiredError):
                election.campaign().acquire()
    with election.campaign("", ttl=40) as leadership:
        assert (election.leader().value, leadership.lease.ttl) == (b"", 40)
    assert election.run(lambda leadership: (election.leader().value, leadership.lease.ttl)) == (b"me", 30)


def test_an_election_is_a_block_with_asyncio(client: blocking.Coordination, url: str) -> None:
    async def lead() -> None:
        async with Coordination(url, timeout=PATIENCE) as own:
            election = own.election("e")
            for block in (election, election.campaign()):
                async with block as leadership:
                    holder = await election.holder()
                    assert (holder.pid, holder.token) == (os.getpid(), leadership.token)
                    with pytest.raises(NotAcquiredError, match="was not acquired within"):
                        await election.acquire(timeout=0.01)
            assert await election.leader() is None

    asyncio.run(lead())


@pytest.mark.parametrize("timeout", [0, 0.01])
def test_a_handler_for_io_errors_does_not_catch_the_timeout_of_a_lock(
    client: blocking.Coordination, timeout: float
) -> None:
    with client.lock("l") as grant, pytest.raises(NotAcquiredError) as caught:
        client.lock("l", timeout=timeout).acquire()
    assert not isinstance(caught.value, OSError)
    assert caught.value.holder.token == grant.token
    assert str(caught.value) == caught.value.message
