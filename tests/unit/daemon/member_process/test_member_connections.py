"""A private connection to the member opens if the member works. Otherwise, the caller gets the reason."""

import asyncio
import socket
from collections.abc import Awaitable, Callable

import pytest
import uvloop

from balancer.fleet.member.connections import MemberConnections
from balancer.fleet.member.messages import MemberConnection, MemberMessage, MemberPrefixes
from balancer.transport.ipc.message_channel import Channel, Received, pair
from tests.support.running.polling import until


class Member:
    """The member's end of the channel. It records all messages and connections."""

    def __init__(self) -> None:
        ours, self.theirs = pair()
        self.channel: Channel[MemberMessage] = Channel(
            ours, MemberMessage, received=lambda _: None, lost=lambda _: None
        )
        self.messages: list[MemberMessage] = []
        self.sockets: list[socket.socket] = []
        self._end: Channel[MemberMessage] | None = None

    def read(self) -> None:
        """Process messages from now on."""
        self._end = Channel(self.theirs, MemberMessage, received=self._received, lost=lambda _: None)

    def _received(self, received: Received[MemberMessage]) -> None:
        self.messages.append(received.message)
        while received.descriptors:
            self.sockets.append(socket.socket(fileno=received.descriptors.pop()))

    def close(self) -> None:
        self.channel.close()
        self.theirs.close()
        if self._end is not None:
            self._end.close()
        for each in self.sockets:
            each.close()


def run(scenario: Callable[[MemberConnections, Member], Awaitable[None]]) -> None:
    async def running() -> None:
        member = Member()
        try:
            async with asyncio.timeout(60):
                await scenario(MemberConnections(), member)
        finally:
            member.close()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(running())


def test_a_connection_opens_as_soon_as_the_member_serves() -> None:
    async def scenario(connections: MemberConnections, member: Member) -> None:
        opening = asyncio.ensure_future(connections.open())
        await asyncio.sleep(0)
        assert not opening.done()
        member.read()
        connections.began(member.channel)
        with await opening as ours:
            await until(lambda: member.sockets)
            ours.send(b"hello")
            assert member.sockets[0].recv(10) == b"hello"
            assert ours.getsockname() == ""  # so other processes cannot connect
        assert member.messages == [MemberPrefixes(()), MemberConnection()]

    run(scenario)


def test_each_member_gets_the_prefixes_that_the_balancer_reads() -> None:
    async def scenario(connections: MemberConnections, member: Member) -> None:
        member.read()
        connections.allow_reading(["/b/", "/a/", "/a/"])
        connections.began(member.channel)
        connections.allow_reading(["/c/"])
        await until(lambda: len(member.messages) == 2)
        assert member.messages == [MemberPrefixes((b"/a/", b"/b/")), MemberPrefixes((b"/c/",))]
        connections.interrupted()
        connections.began(member.channel)
        await until(lambda: len(member.messages) == 3)
        assert member.messages[-1] == MemberPrefixes((b"/c/",))

    run(scenario)


def test_a_member_that_hangs_gets_a_limited_number_of_connections() -> None:
    async def scenario(connections: MemberConnections, member: Member) -> None:
        connections.began(member.channel)
        count = 0
        with pytest.raises(ConnectionError, match="it does not accept connections"):
            while count < 1000:
                (await connections.open()).close()
                count += 1
        assert count > 100
        member.read()
        await until(lambda: len(member.sockets) == count)
        (await connections.open()).close()

    run(scenario)


def test_a_caller_does_not_wait_if_the_member_will_not_run_again() -> None:
    async def scenario(connections: MemberConnections, member: Member) -> None:
        connections.began(member.channel)
        connections.interrupted()
        opening = asyncio.ensure_future(connections.open())
        await asyncio.sleep(0)
        connections.ended()
        with pytest.raises(ConnectionError, match="is not started again"):
            await opening

    run(scenario)
