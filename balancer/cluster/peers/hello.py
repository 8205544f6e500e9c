"""The handshake in which two members prove their identity when a connection begins. No I/O; the caller gives the
nonces.

    the connecting member  -> Hello             version, purpose, cluster, node, uuid, name, nonce
                           <- Hello, Proof      Proof: HMAC-SHA256(secret, role and both Hellos as they were sent)
                           -> Proof
                           <- Accepted          from now on, each frame is sealed with a key of this connection

Both Hellos contain a fresh nonce and all data about their member. So a proof is valid only for this connection, this
pair of members and this role. So an attacker can neither replay a recorded proof, nor send a proof back to its author.

The secret itself is never sent. A stranger that connects gets one proof and could try to guess the secret from it
offline. For this reason, a secret has at least `SECRET_MIN` bytes. Without a secret, the same steps only compare
identities. A handshake without a secret is meant for loopback, or for TLS with certificates on both sides.

The Hello also states whether the member can use TLS. If both members can, but the connection is not encrypted, they end
it and connect again. The proofs cover the Hellos, so an attacker between two members with a secret cannot prevent TLS.

The Hello names the consensus engine. A peer with another engine is refused, even if it only asks a question. So such a
peer can neither found a cluster with this member nor join its cluster.

If a member refuses the other member, it sends `Refused` with the reason before it closes the connection. Both members
can then log the reason.
"""

import hashlib
import hmac
from collections.abc import Mapping
from typing import Annotated, Literal

import msgspec

from balancer.cluster.engine.log_entry import BASE_KIND, EntryKind, NodeId
from balancer.cluster.peers.clocks import Moment
from balancer.cluster.peers.frames import (
    ADDRESS_MAX,
    FrameError,
    Member,
    Name,
    Number,
    Place,
    Seal,
    Uuid,
    Words,
    decoder,
    encode,
    frame_bytes,
)
from balancer.cluster.procedures import replace_steps
from balancer.config.schema.addresses import split_port
from balancer.errors import BalancerError
from balancer.transport.tls.x509 import Certificate

VERSION = 2
OLDEST = 1  # the oldest version of the handshake that this program can use
SECRET_MIN = 16
NONCE_SIZE = 32
HELLO_MAX = 4096  # a peer may send this many bytes in total before it is accepted

_NO_CLUSTER = "{} belongs to no cluster: its data directory is empty"
_NOT_IN_PLACE = "{} has the data of a member from another address, and has not taken its place yet"
_OTHER_MEMBER = " answers as {0.name} ({0.node_id:x}), not as "  # a part of a reason of `objection`

type Purpose = Literal["link", "ask"]
"""`link` is for frames from the connecting member to the other member, in this direction only.

`ask` is for one Ask and its Answer. Members that belong to no cluster yet can use it as well.
"""

_Nonce = Annotated[bytes, msgspec.Meta(min_length=NONCE_SIZE, max_length=NONCE_SIZE)]
_Address = Annotated[str, msgspec.Meta(max_length=ADDRESS_MAX)]
_Mac = Annotated[bytes, msgspec.Meta(max_length=32)]


class Hello(msgspec.Struct, frozen=True, array_like=True, tag="hello"):
    """The data that a member sends about itself. Later versions may append fields."""

    version: Number
    oldest: Number
    purpose: Purpose
    cluster_id: Number
    node_id: Number
    uuid: Uuid
    name: Name
    nonce: _Nonce
    secured: bool
    address: _Address = ""
    tls: bool = False
    newest_kind: Number = EntryKind.MEMBERSHIP  # with the defaults, an outdated member gets the reason for its refusal
    engine: Name = "raft"
    moves: Number = 0
    has_moved_data: bool = False
    time: Moment = Moment()
    is_pinned: bool = False


class Proof(msgspec.Struct, frozen=True, array_like=True, tag="proof"):
    """Proves that the sender knows the secret. `mac` is empty if there is no secret."""

    mac: _Mac


class Accepted(msgspec.Struct, frozen=True, array_like=True, tag="accepted"):
    pass


class Refused(msgspec.Struct, frozen=True, array_like=True, tag="refused"):
    reason: Words


_decode = decoder(Hello | Proof | Accepted | Refused)


class PeerIdentity(msgspec.Struct, frozen=True):
    """The identity of a member.

    Before the member belongs to a cluster, both ids are 0, and the member can only ask and answer questions. `address`
    comes from the member's own configuration. Peers use this address if they do not know the member yet. `newest_kind`
    is the highest `EntryKind` that the program of the member can apply. `engine` names its consensus engine.
    `moves` counts its confirmed moves. With `has_moved_data`, it belongs to no cluster, but its directory is not empty.
    `is_pinned` means that it listens on one IP address, so a copy of its machine cannot start at another one.
    """

    cluster_id: int
    node_id: NodeId
    uuid: bytes
    name: str
    address: str = ""
    newest_kind: int = max(EntryKind)
    engine: str = "raft"
    moves: int = 0
    has_moved_data: bool = False
    time: Moment = Moment()  # at which its handshake began
    is_pinned: bool = False


class Channel(msgspec.Struct, frozen=True):
    """The connection that a handshake uses. `local` means that the other member is on the same machine.

    `certificate` belongs to a connecting member. If this certificate is refused, `fault` has the reason.
    """

    encrypted: bool = False
    local: bool = True
    certificate: Certificate | None = None
    fault: str = ""


class HelloError(BalancerError):
    """The connection must end. `by_peer` means that the peer refused this member and knows the reason already."""

    def __init__(self, reason: str, *, by_peer: bool = False) -> None:
        super().__init__(reason)
        self.reason = reason
        self.by_peer = by_peer


def check_secret(secret: bytes) -> bytes:
    """Return the secret from a file's content, without the line end. Raises ValueError if it is too short."""
    secret = secret.rstrip(b"\r\n")
    if len(secret) < SECRET_MIN:
        raise ValueError(
            f"the peer secret has {len(secret)} bytes; it needs at least {SECRET_MIN}, such as `openssl rand -hex 32`"
        )
    if not secret.strip(b"\0"):
        raise ValueError("the peer secret is damaged: it has only zero bytes; copy it again from another member")
    return secret


class Handshake(msgspec.Struct):
    """The handshake of one connection. Pass each payload to `take`, and send the result, until `accepted` is set.

    - `known` has the known members by node id, and `places` has those that have moved.
    - `expected` is the member that we connect to. It is None for incoming connections, and if we only ask a question.
    - `tls` means that this member can use TLS. `tls_required` means that it must use TLS. `tls_key` is the key of the
      configuration from which its TLS comes.
    - `needed_kind`: a peer whose program cannot apply entries of this `EntryKind` is refused.
    - `automatic` means that the cluster replaces a wiped member by itself.
    - The connection sets `channel` before the first message. The handshake sets `peer`, `purpose` and the two seals.
    """

    own: PeerIdentity
    nonce: bytes
    secret: bytes = b""
    known: Mapping[NodeId, Member] = msgspec.field(default_factory=dict)
    expected: Member | None = None
    purpose: Purpose = "link"
    initiator: bool = False
    tls: bool = False
    tls_required: bool = False
    tls_key: str = "tls"
    channel: Channel = Channel()
    needed_kind: int = BASE_KIND
    automatic: bool = False
    places: Mapping[NodeId, Place] = msgspec.field(default_factory=dict)
    peer: PeerIdentity | None = None
    accepted: bool = False
    outgoing: Seal | None = None
    incoming: Seal | None = None
    _hello: bytes = b""
    _hellos: bytes = b""
    _proven: bool = False

    def begin(self) -> bytes:
        """Return the first message of the connecting member."""
        self.initiator = True
        return self._own_hello()

    def take(self, payload: bytes) -> bytes:
        """Handle a payload and return the data to send back. After a HelloError, send `refusal` with its reason."""
        try:
            message = _decode(payload)
        except FrameError as error:
            raise HelloError(str(error)) from None
        if isinstance(message, Refused):
            raise HelloError(printable(message.reason), by_peer=True)
        if isinstance(message, Hello) and self.peer is None:
            return self._take_hello(message, payload)
        if isinstance(message, Proof) and self.peer is not None and not self._proven:
            return self._take_proof(message, self.peer)
        if isinstance(message, Accepted) and self.initiator and self._proven:
            self.accepted = True
            return b""
        raise HelloError(f"unexpected {type(message).__name__}")

    def rely_on_token(self) -> None:
        """Call this first if TLS has shown that both members have the cluster token, which proves more than a secret
        or a host. So the members can remove `peer_secret_file` one at a time.
        """
        self.secret = b""
        self.channel = msgspec.structs.replace(self.channel, certificate=None)

    def is_early(self, reason: str) -> bool:
        """Whether this refusal is normal during a first start: one side does not belong to the cluster yet, but will.

        The refusal is not normal if the peer has lost its data. In that case, the other members know the peer by an
        older uuid. But an automatic membership heals that, and members call the old identity until they learn of it.
        """
        own, peer = self.own, self.peer
        if peer is None:
            return False
        if self.automatic and _OTHER_MEMBER.format(peer if self.initiator else own) in reason:
            return True
        if reason not in (_without_cluster(own), _without_cluster(peer)):
            return False
        return self.automatic or not own.cluster_id or peer.uuid in {member.uuid for member in self.known.values()}

    def _own_hello(self) -> bytes:
        own = self.own
        self._hello = encode(
            Hello(
                version=VERSION,
                oldest=OLDEST,
                purpose=self.purpose,
                cluster_id=own.cluster_id,
                node_id=own.node_id,
                uuid=own.uuid,
                name=own.name,
                nonce=self.nonce,
                secured=bool(self.secret),
                address=own.address,
                tls=self.tls,
                newest_kind=own.newest_kind,
                engine=own.engine,
                moves=own.moves,
                has_moved_data=own.has_moved_data,
                time=own.time,
                is_pinned=own.is_pinned,
            )
        )
        return frame_bytes(self._hello, None)

    def _take_hello(self, hello: Hello, payload: bytes) -> bytes:
        self.peer = PeerIdentity(
            cluster_id=hello.cluster_id,
            node_id=hello.node_id,
            uuid=hello.uuid,
            name=printable(hello.name),
            address=hello.address,
            newest_kind=hello.newest_kind,
            engine=printable(hello.engine),
            moves=hello.moves,
            has_moved_data=hello.has_moved_data,
            time=hello.time,
            is_pinned=hello.is_pinned,
        )
        if hello.version < OLDEST or hello.oldest > VERSION:
            raise HelloError(
                f"{self.peer.name} supports version {hello.oldest} to {hello.version} of the members' protocol, and "
                f"{self.own.name} supports version {OLDEST} to {VERSION}: install the same release on both"
            )
        if exposed := self._exposed(hello, self.peer.name):
            raise HelloError(exposed)
        if hello.secured != bool(self.secret):
            with_secret, without = (self.peer.name, self.own.name) if hello.secured else (self.own.name, self.peer.name)
            raise HelloError(f"{with_secret} has a peer_secret_file and {without} has none")
        if hello.uuid == self.own.uuid:
            raise HelloError(f"{self.peer.name} is this member itself, or runs on a copy of its data directory")
        if self.initiator:
            if hello.purpose != self.purpose:
                raise HelloError("an answer for another purpose")
            self._bind(self._hello, payload)
            return b""
        self.purpose = hello.purpose
        sent = self._own_hello()
        self._bind(payload, self._hello)
        return sent + self._own_proof()

    def _exposed(self, hello: Hello, name: str) -> str:
        """Return why the connection is not secure enough, or "" if it is secure enough."""
        channel = self.channel
        if channel.encrypted or not self.tls:
            return channel.fault
        if hello.tls:
            return "both members can use TLS, but the connection is not encrypted"
        if self.tls_required:
            return f"connections without TLS are refused: add `{self.tls_key}` to the configuration of {name}"
        if not self.secret and not channel.local:
            return "a connection without TLS needs a peer_secret_file at both members"
        return ""

    def _take_proof(self, proof: Proof, peer: PeerIdentity) -> bytes:
        if not hmac.compare_digest(proof.mac, self._mac(b"connects" if not self.initiator else b"accepts")):
            raise HelloError(f"the peer secrets of {self.own.name} and {peer.name} differ")
        self._proven = True
        if foreign := self._foreign(peer):
            raise HelloError(foreign)
        if peer.newest_kind < self.needed_kind:
            raise HelloError(
                f"the release of {peer.name} is too old for this cluster: install the release of {self.own.name} "
                f"there, and restart it once; its data is kept"
            )
        if peer.engine != self.own.engine:
            raise HelloError(_different_engines(self.own, peer))
        if self.purpose == "link":
            reason = objection(self.own, peer, self.known, self.expected) or left_behind(peer, self.places)
            if reason:
                raise HelloError(reason)
        if self.secret:
            key = hmac.digest(self.secret, b"balancer peers 1 key" + self._hellos, hashlib.sha256)
            ways = (b"there", b"back") if self.initiator else (b"back", b"there")
            self.outgoing, self.incoming = (Seal(key, way) for way in ways)
        if self.initiator:
            return self._own_proof()
        self.accepted = True
        return frame_bytes(encode(Accepted()), None)

    def _foreign(self, peer: PeerIdentity) -> str:
        """Check that the certificate of a connecting member belongs to that member. Return the problem, or "".

        The certificate must contain the host of the member. So a client of the API cannot pose as a member, even if its
        certificate is valid for all purposes.
        """
        certificate = self.channel.certificate
        if certificate is None:
            return ""
        member = self.known.get(peer.node_id)
        address = peer.address if member is None else member.address
        try:
            host, _ = split_port(address, "10.0.0.1:7001", zero=False)
        except ValueError:
            return f"{peer.name} has sent no valid address to compare with its certificate"
        if certificate.covers(host):
            return ""
        return f"the certificate of {peer.name} does not contain {printable(host)}, the host of its address"

    def _own_proof(self) -> bytes:
        return frame_bytes(encode(Proof(self._mac(b"connects" if self.initiator else b"accepts"))), None)

    def _bind(self, first: bytes, second: bytes) -> None:
        """Store both Hellos as they were sent. Include their lengths, so that it is clear where each Hello ends."""
        self._hellos = b"".join(len(part).to_bytes(4, "little") + part for part in (first, second))

    def _mac(self, role: bytes) -> bytes:
        if not self.secret:
            return b""
        return hmac.digest(self.secret, b"balancer peers 1 " + role + self._hellos, hashlib.sha256)


def objection(own: PeerIdentity, peer: PeerIdentity, known: Mapping[NodeId, Member], expected: Member | None) -> str:
    """Return why these two members must not connect as members of one cluster, or "" if they may.

    Both members have already proven their identity. An unknown node id is allowed: a member that lags behind may not
    know a new leader until this leader connects to it (thesis 4.1).
    """
    if not own.cluster_id:
        return _without_cluster(own)
    if not peer.cluster_id:
        return _without_cluster(peer)
    if own.cluster_id != peer.cluster_id:
        return f"{peer.name} belongs to cluster {peer.cluster_id:x} and {own.name} to {own.cluster_id:x}"
    if own.node_id == peer.node_id:
        return f"{peer.name} has the node id of {own.name} ({own.node_id:x}) and another data directory"
    if expected is not None and expected.node_id != peer.node_id:
        return f"{expected.address} answers as {peer.name} ({peer.node_id:x}), not as {_shown(expected)}"
    member = known.get(peer.node_id)
    if member is not None and member.uuid != peer.uuid:
        return (
            f"{_shown(member)} is known with another data directory. A member that lost its data must not vote with "
            f"its old id: {replace_steps(member.name, member.address)}"
        )
    return ""


def left_behind(peer: PeerIdentity, places: Mapping[NodeId, Place]) -> str:
    """Return why the peer must not use its identity any more, or "". Otherwise a copy could give a member two votes."""
    place = places.get(peer.node_id)
    if place is None or not place.bars(peer.moves, peer.address):
        return ""
    return f"{peer.name} has moved to {printable(place.address)}, so the copy at {printable(peer.address)} is refused"


def _without_cluster(member: PeerIdentity) -> str:
    return (_NOT_IN_PLACE if member.has_moved_data else _NO_CLUSTER).format(member.name)


def _different_engines(own: PeerIdentity, peer: PeerIdentity) -> str:
    """Describe the conflict of engines. The text is the same for both directions, so the log reports one problem."""
    engines = " and ".join(sorted(f"{member.name} runs {member.engine}" for member in (own, peer)))
    return f"{engines}: all members need the same `coordination.embedded.engine`"


def refusal(reason: str) -> bytes:
    """Return the message with the reason for which this member closes the connection."""
    return frame_bytes(encode(Refused(reason[:1000])), None)


def printable(text: str) -> str:
    """Make a stranger's text safe for a log: one line without control characters, at most 1,000 characters."""
    return "".join(character if character.isprintable() else "?" for character in text[:1000])


def _shown(member: Member) -> str:
    return f"{member.name} ({member.node_id:x})"
