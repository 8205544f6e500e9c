"""Only a busy leader holds a commit notice, only briefly, and never from a follower whose client waits."""

import asyncio
from collections.abc import Iterator
from contextlib import closing

import pytest

from balancer.cluster.engine.log_entry import Entry
from balancer.cluster.member.commit_notices import AFTER_FORWARD, DELAY, CommitNotices
from balancer.cluster.paxos.message import Accept
from balancer.cluster.peers.frames import Frame, KeepAliveReply
from balancer.cluster.raft.message import Append
from tests.support.running.virtual_loop import VirtualLoop


class Leader:
    def __init__(self, loop: VirtualLoop, engine: str) -> None:
        self.loop = loop
        self.sent: list[Frame] = []
        self.notices = CommitNotices(loop, lambda _, frame: self.sent.append(frame))
        self.notice, self.entries = (
            Append(sender=1, to=2, term=1, previous_index=1, previous_term=1, commit=1, entries=entries)
            if engine == "raft"
            else Accept(sender=1, to=2, term=1, chosen=1, entries=entries)
            for entries in ((), (Entry(2, 1),))
        )

    def send(self, *frames: Frame, to: int = 2) -> list[Frame]:
        """Return the frames that leave at once."""
        self.sent = []
        for frame in frames:
            self.notices.send(to, frame, self.loop.time())
        return self.sent

    def wait(self, seconds: float) -> list[Frame]:
        self.sent = []
        self.loop.run_until_complete(asyncio.sleep(seconds))
        return self.sent


@pytest.fixture(params=["raft", "paxos"])
def leader(request: pytest.FixtureRequest) -> Iterator[Leader]:
    """A leader that holds a notice for member 2."""
    with closing(VirtualLoop()) as loop:
        leader = Leader(loop, request.param)
        assert leader.send(leader.notice, leader.entries, leader.notice) == [leader.notice, leader.entries]
        yield leader


def test_entries_replace_the_notice(leader: Leader) -> None:
    assert leader.send(leader.entries) == [leader.entries]
    assert leader.wait(1) == []


def test_a_later_notice_does_not_extend_the_delay(leader: Leader) -> None:
    assert leader.wait(0.6 * DELAY) == []
    assert leader.send(leader.notice) == []
    assert leader.wait(0.6 * DELAY) == [leader.notice]


def test_the_notice_of_a_single_write_is_not_held(leader: Leader) -> None:
    leader.wait(2 * DELAY)
    assert leader.send(leader.entries, leader.notice) == [leader.entries, leader.notice]


def test_no_frame_overtakes_the_notice(leader: Leader) -> None:
    other = KeepAliveReply(1, 5)
    assert leader.send(other) == [leader.notice, other]


def test_entries_for_another_follower_do_not_replace_the_notice(leader: Leader) -> None:
    leader.send(leader.notice, leader.entries, leader.notice, leader.entries, to=3)
    assert leader.wait(2 * DELAY) == [leader.notice]


def test_a_follower_that_has_just_forwarded_a_command_does_not_wait(leader: Leader) -> None:
    write = [leader.entries, leader.notice]
    leader.notices.forwarded(2, leader.loop.time())
    assert leader.send(*write, *write) == [*write, *write]
    leader.wait(2 * AFTER_FORWARD)
    assert leader.send(*write, *write) == [*write, leader.entries]


def test_a_reset_sends_the_notice(leader: Leader) -> None:
    leader.sent.clear()
    leader.notices.reset()
    assert leader.sent == [leader.notice]
