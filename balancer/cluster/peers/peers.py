"""All connections between this member and the other members.

Each member sends frames only on connections that it has opened itself, also when it replies. So the two directions
never wait for each other. A received frame is passed on in the same iteration of the event loop. All frames of one
iteration for the same peer are sent in one write.

A member that has moved is dialed at its newest place, and refused at all others. The log names that place. Without a
majority it cannot, so the member's own handshake counts as well.
"""

import asyncio
import os
import socket
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random

from msgspec.structs import replace

from balancer.clock import monotonic
from balancer.cluster.engine.log_entry import BASE_KIND, NodeId
from balancer.cluster.peers.clocks import Moment, PeerClocks
from balancer.cluster.peers.connection import End, Ending, PeerConnection, PeerError, PeerLimits
from balancer.cluster.peers.frames import (
    ENGINE_MESSAGES,
    Answer,
    Ask,
    Frame,
    FrameError,
    Member,
    Place,
    decode_frame,
    decoder,
    encode,
)
from balancer.cluster.peers.hello import NONCE_SIZE, Handshake, PeerIdentity, Purpose, check_secret, left_behind
from balancer.cluster.peers.link import Dialing, PeerCounters, PeerLink, dial
from balancer.cluster.peers.listener import PeerListener
from balancer.cluster.peers.names import is_name
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.tls.token_tls import PeerTls, TokenTls

log = get_logger()

_decode_answer = decoder(Answer)


@dataclass(slots=True)
class Security:
    """How members prove their identity to each other: a shared secret, TLS with certificates on both sides, or both.

    On loopback, they need neither. Raises ValueError if the secret is too short.
    """

    secret: bytes = b""
    tls: PeerTls | None = None
    secret_file: str | None = None
    _problem: str = ""

    def __post_init__(self) -> None:
        if self.secret:
            check_secret(self.secret)

    def current_secret(self) -> bytes:
        """Read the file again. Open connections have keys of their own, so they outlast a change of the secret."""
        if self.secret_file is not None:
            try:
                self.secret = check_secret(Path(self.secret_file).read_bytes())
                self._problem = ""
            except (OSError, ValueError) as error:
                if str(error) != self._problem:
                    log.warning(events.FILES_NOT_REPLACED, problem=f"peer_secret_file: {error}; the last secret stays")
                self._problem = str(error)
        return self.secret


class Peers:
    """All links of one member. The callbacks run in the event loop and must not block.

    - `on_frame(sender, frame)`: a frame arrived from a member of this cluster, which has proven its identity.
    - `on_ask(ask)`: returns the answer to a question for our identity.
    - `on_link(node_id, up)`: the link to this member went up or down. While it is up, frames are transmitted.

    All three may be replaced at any time.
    """

    def __init__(
        self,
        identity: PeerIdentity,
        *,
        on_frame: Callable[[NodeId, Frame], None],
        on_ask: Callable[[Ask], Answer],
        on_link: Callable[[NodeId, bool], None] | None = None,
        security: Security | None = None,
        limits: PeerLimits | None = None,
        rng: Random | None = None,
    ) -> None:
        self.identity = identity
        self.on_frame = on_frame
        self.on_ask = on_ask
        self.on_link = on_link
        self.members: dict[NodeId, Member] = {}  # at their newest places
        self.places: dict[NodeId, Place] = {}  # of the members that have moved
        self._listed: Mapping[NodeId, Member] = {}  # as `set_members` got them
        self.counters: dict[NodeId, PeerCounters] = {}
        self.others = PeerCounters()  # for all peers that are not members
        # Returns an `EntryKind`. Peers whose program cannot apply entries of this kind are refused.
        self.needed_kind: Callable[[], int] = lambda: BASE_KIND
        self.is_automatic = False  # the membership
        self.clocks = PeerClocks(int.from_bytes(os.urandom(7)))
        self._newest_kinds: dict[NodeId, int] = {}
        self._security = security or Security()
        self._limits = limits or PeerLimits()
        self._links: dict[NodeId, PeerLink] = {}
        # A member that applies an old membership does not know its leader, so each connected peer keeps a link.
        self._connected: dict[NodeId, Member] = {}
        self._unsent: list[PeerLink] = []
        self._flush: asyncio.Handle | None = None
        self._listener: PeerListener | None = None
        self._closing: set[asyncio.Task[None]] = set()
        self._closed = False
        self.seen_at: dict[str, str] = {}  # the last IP address of each pinned member, by its address; see names.py
        self._dialing = Dialing(
            handshake=lambda member: self._handshake("link", member),
            limits=self._limits,
            rng=rng or Random(),
            tls=self._security.tls,
            unsent=self._has_unsent,
            changed=self._link_changed,
            seen_at=self.seen_at,
        )

    # ---- called by the owner

    def start(self, sock: socket.socket) -> None:
        """Accept connections on a listening socket, which this object takes over. Call it once, in the event loop."""
        self._listener = PeerListener(
            sock,
            self._limits,
            self._security.tls,
            handshake=lambda: self._handshake("link", initiator=False),
            on_link=self._seen,
            on_payload=self._received,
            on_ask=lambda ask: self.on_ask(ask),
        )

    def become(self, identity: PeerIdentity) -> None:
        """Set the identity that this member got when it founded or joined a cluster. Call this before `set_members`."""
        self.identity = identity
        self._follow(identity)

    def set_members(self, members: Mapping[NodeId, Member], places: Mapping[NodeId, Place] | None = None) -> None:
        """Set the members of the cluster: connect to new and moved members, and close the links to removed ones
        when these have disconnected.
        """
        for node_id in self._listed.keys() - members.keys():
            self.places.pop(node_id, None)
        self._listed = dict(members)
        for node_id, place in (places or {}).items():
            if place.moves >= self._moves_of(node_id):  # between two copies with equal counts, the log decides
                self.places[node_id] = place
        self._use_places()

    def _moves_of(self, node_id: NodeId) -> int:
        return self.places[node_id].moves if node_id in self.places else 0

    def _follow(self, peer: PeerIdentity | None) -> None:
        """Learn the new place of a member that has proven its identity."""
        if peer is None or self._closed or peer.cluster_id != self.identity.cluster_id or not peer.address:
            return
        if peer.moves > self._moves_of(peer.node_id):
            self.places[peer.node_id] = Place(peer.moves, peer.name, peer.address)
            self._use_places()

    def _hear_of(self, seen_at: Mapping[str, str]) -> None:
        """Two members that have both moved may find each other only through a third."""
        for node_id, link in self._links.items():
            ip = seen_at.get(link.member.address, "")
            if ip and not is_name(ip) and node_id not in self._connected:
                self.seen_at[link.member.address] = ip

    def _use_places(self) -> None:
        own = self.identity
        self.members.clear()  # change the same mapping, because handshakes in progress use it
        for node_id, member in self._listed.items():
            place = self.places.get(node_id)
            present = member if place is None else Member(node_id, place.name, place.address, member.uuid)
            # An old entry of the log may name the member that had this machine's address before.
            if not self.is_automatic or node_id == own.node_id or present.address != own.address:
                self.members[node_id] = present
        if self._listener is not None:
            for node_id in self.places:
                self._listener.end_link(node_id, partial(left_behind, places=self.places))
        self._relink()

    def _relink(self) -> None:
        members = self._connected | self.members
        for node_id, link in list(self._links.items()):
            if members.get(node_id) != link.member:
                self._end_link(self._links.pop(node_id))
                self.seen_at.pop(link.member.address, None)
                if node_id not in members:
                    self.counters.pop(node_id, None)
                    self._newest_kinds.pop(node_id, None)
        for node_id, member in members.items():
            if node_id != self.identity.node_id and node_id not in self._links:
                counters = self.counters.setdefault(node_id, PeerCounters())
                self._links[node_id] = PeerLink(member, self._dialing, counters)
                self._links[node_id].start()

    def send(self, to: NodeId, frame: Frame) -> None:
        """Send a frame at the end of this iteration of the event loop. It may be dropped. Never waits or raises."""
        link = self._links.get(to)
        if link is None or not link.up:
            self.counters.get(to, self.others).dropped += 1
            return
        link.send(encode(frame))

    def flush(self) -> None:
        """Write the queued frames now, instead of at the end of this iteration of the event loop."""
        if self._flush is not None:
            self._flush.cancel()
            self._flush = None
        links, self._unsent = self._unsent, []
        for link in links:
            link.flush()

    def up(self, to: NodeId) -> bool:
        """Whether a frame that is sent to this member now will be transmitted."""
        link = self._links.get(to)
        return link is not None and link.up

    def linked(self) -> tuple[NodeId, ...]:
        """Return the members to which this one is connected in both directions."""
        return tuple(node_id for node_id in sorted(self._connected) if self.up(node_id))

    def queued(self, to: NodeId) -> int:
        link = self._links.get(to)
        return link.queued if link is not None else 0

    def received_from(self, sender: NodeId) -> int:
        """The number of frames from this member since the start. If it grows, the member is alive."""
        counters = self.counters.get(sender)
        return counters.received if counters is not None else 0

    def newest_kind(self, of: NodeId) -> int | None:
        """The highest `EntryKind` that the member `of` can apply, as it reported when it last connected.

        None if the member has not connected since the start.
        """
        return self._newest_kinds.get(of)

    @property
    def strangers(self) -> int:
        """The number of connections since the start that were refused, or closed before they proved their identity."""
        return self._listener.refused if self._listener is not None else 0

    async def ask(self, address: str, ask: Ask) -> Answer:
        """Ask the member at `host:port` for its identity. Raises PeerError."""
        answered: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()

        def received(connection: PeerConnection, payload: bytes) -> None:
            answer = _decode_answer(payload)
            self._follow(connection.handshake.peer)
            if answer.cluster_id == self.identity.cluster_id:
                self._hear_of(answer.seen_at)
            if not answered.done():
                answered.set_result(answer)
            connection.end(End.CLOSED, "answered")

        def ended(_: PeerConnection, ending: Ending) -> None:
            if not answered.done():
                answered.set_exception(PeerError(ending))
                answered.exception()  # mark the exception as read, in case no caller waits any more

        def make() -> PeerConnection:
            return PeerConnection(
                self._handshake("ask"),
                self._limits,
                opened=lambda connection: connection.send(encode(ask)),
                received=received,
                ended=ended,
            )

        connection: PeerConnection | None = None
        try:
            async with asyncio.timeout(self._limits.ask):
                connection = await dial(address, make, self._limits, self._security.tls, self.seen_at.get(address, ""))
                return await answered
        except TimeoutError:
            raise PeerError(Ending(End.LOST, f"no answer within {self._limits.ask:g} s")) from None
        finally:
            if connection is not None:
                connection.end(End.CLOSED, "closed")

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        if self._flush is not None:
            self._flush.cancel()
        for link in self._links.values():
            self._end_link(link)
        self._links.clear()
        if self._listener is not None:
            await self._listener.close()
        if self._closing:
            await asyncio.wait(self._closing)

    # ---- called by the links

    def _handshake(self, purpose: Purpose, expected: Member | None = None, *, initiator: bool = True) -> Handshake:
        tls = self._security.tls
        return Handshake(
            replace(self.identity, time=Moment(self.clocks.own, monotonic())),
            os.urandom(NONCE_SIZE),
            self._security.current_secret(),
            known=self.members,
            expected=expected,
            purpose=purpose,
            initiator=initiator,
            tls=tls is not None,
            tls_required=tls is not None and tls.required,
            tls_key="token_file" if isinstance(tls, TokenTls) else "tls",
            needed_kind=self.needed_kind(),
            automatic=self.is_automatic,
            places=self.places,
        )

    def _has_unsent(self, link: PeerLink) -> None:
        self._unsent.append(link)
        if self._flush is None:
            self._flush = asyncio.get_running_loop().call_soon(self.flush)

    def _link_changed(self, member: Member, up: bool) -> None:
        if self.on_link is not None and not self._closed:
            self.on_link(member.node_id, up)

    def _end_link(self, link: PeerLink) -> None:
        task = link.close()
        if task is not None and not task.done():
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)

    # ---- called by the listener

    def _seen(self, peer: PeerIdentity, up: bool) -> None:
        """Record that a peer connected or disconnected.

        If the peer is unknown, open a link to it: it may be a new leader that needs our replies.
        """
        node_id = peer.node_id
        if self._closed:
            return
        self._connected.pop(node_id, None)
        if up:
            self._follow(peer)
            self._newest_kinds[node_id] = peer.newest_kind
            self.clocks.learn(peer.time, monotonic())
            if peer.address:
                self._connected[node_id] = Member(node_id, peer.name, peer.address, peer.uuid)
            if link := self._links.get(node_id):
                host = link.member.address.rpartition(":")[0].strip("[]")
                if self._listener is not None and peer.is_pinned and is_name(host):
                    self.seen_at[link.member.address] = self._listener.ip_of(node_id)
                link.hurry()
        self._relink()

    def _received(self, sender: NodeId, payload: bytes) -> None:
        frame = decode_frame(payload)
        if engine := ENGINE_MESSAGES.get(type(frame)):
            if engine != self.identity.engine:
                raise FrameError(f"a message of {engine}, but this member runs {self.identity.engine}")
            if frame.sender != sender or frame.to != self.identity.node_id:  # type: ignore[union-attr]
                raise FrameError(f"a message from {frame.sender:x} to {frame.to:x}")  # type: ignore[union-attr]
        counters = self.counters.get(sender, self.others)
        counters.received += 1
        counters.received_bytes += len(payload)
        self.on_frame(sender, frame)
