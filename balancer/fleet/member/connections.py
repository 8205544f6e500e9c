"""The supervisor's private connections to its member process, for the balancer's own functions.

Each connection is a pair of sockets without an address. The supervisor keeps one end, and passes the other end to the
member over their message channel. So these connections work without a port, a password or a certificate.

Invariant: only the supervisor can open such a connection. So the member treats each request on it as a request of the
balancer itself (`OWN_USER`).
"""

import asyncio
import socket
from collections.abc import Iterable
from contextlib import suppress

from balancer.fleet.member.messages import (
    MemberConnection,
    MemberMessage,
    MemberPrefixes,
    MemberReport,
    MemberWaits,
)
from balancer.transport.ipc.message_channel import Channel, ChannelError, pair


class MemberConnections:
    """Opens connections to the member process, or to the process that has replaced it.

    `MemberProcess` calls `began`, `reported`, `interrupted` and `ended`. The client of the balancer's own functions
    calls `open`.
    """

    def __init__(self) -> None:
        # The channel to the member process, or None if the member does not serve.
        self._channel: Channel[MemberMessage] | None = None
        self.problem = ""  # the reason why no member process will be started, or ""
        self.remedy = ""  # for `problem`, if it is no failure
        self.bind_problem = ""  # why an address of the member cannot be bound yet
        self._settled = asyncio.Event()  # set when `open` need not wait: there is a channel, or a problem
        self._prefixes: tuple[bytes, ...] = ()
        self.report: MemberReport | None = None  # the last report of the present member process
        self.waits: MemberWaits | None = None  # of the present member process, before its first report
        self.reported_at = 0.0  # the time of that report, on the clock of the event loop

    async def open(self) -> socket.socket:
        """Open a connection. While the member is starting, this waits without a time limit.

        Raises OSError if the member hangs, or has ended and is not started again.
        """
        await self.settled()
        if self._channel is None:
            raise ConnectionError(self.problem)
        # The channel queues messages only if a few hundred connections already wait for the member. More connections
        # would only use up descriptors.
        if self._channel.queued:
            raise ConnectionError("it does not accept connections")
        ours, theirs = pair()
        try:
            self._channel.send(MemberConnection(), [theirs.fileno()])
        except ChannelError as error:
            ours.close()
            raise ConnectionError(str(error)) from None
        finally:
            theirs.close()
        return ours

    async def settled(self) -> None:
        """Wait until the member serves, or until it is clear that it will not be restarted. This can take long, because
        the members of a new cluster wait for each other.
        """
        await self._settled.wait()

    def allow_reading(self, prefixes: Iterable[str]) -> None:
        """Let the balancer's own functions read the keys below these prefixes, in addition to their own keys.

        The new prefixes apply to every read that is sent after this call. The reason: the member needs several turns of
        its event loop for a linearizable read, and it handles the new prefixes in the first turn.
        """
        # The prefix in a file may contain characters that UTF-8 does not allow.
        self._prefixes = tuple(sorted({prefix.encode("utf-8", "surrogatepass") for prefix in prefixes}))
        self._send_prefixes()

    def began(self, channel: Channel[MemberMessage]) -> None:
        """Call this when the member process serves."""
        self._channel = channel
        self._send_prefixes()
        self._settled.set()

    def reported(self, report: MemberReport) -> None:
        self.report, self.reported_at = report, asyncio.get_running_loop().time()

    def interrupted(self) -> None:
        """Call this when the member process has ended and may be started again."""
        self._channel, self.report, self.waits = None, None, None
        if not self.problem:  # otherwise `ended` has come first
            self._settled.clear()

    def ended(self, problem: str = "it has ended, and is not started again", *, remedy: str = "") -> None:
        """Call this when the member process has ended and will not be started again."""
        self._channel, self.problem = None, problem
        self.remedy = remedy
        self._settled.set()

    def _send_prefixes(self) -> None:
        if self._channel is not None:
            # If this fails, the process has ended or hangs. The next member process gets the prefixes when it serves.
            with suppress(ChannelError):
                self._channel.send(MemberPrefixes(self._prefixes))
