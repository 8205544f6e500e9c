"""Commands that the log stores. Each command has a request that changes the state, and the number of the session that
sent the request.

With the session, a request is executed only once, even if it arrives twice (Raft thesis section 6.3).
"""

import enum
from typing import Annotated, NamedTuple

import msgspec

from balancer.cluster.engine.log_entry import EntryKind
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.refusals import DAMAGED_COMMAND
from balancer.cluster.store.requests import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    TxnRequest,
)
from balancer.cluster.store.requests_of_users import UserChange
from balancer.cluster.store.responses import (
    CompactionResponse,
    DeleteRangeResponse,
    LeaseGrantResponse,
    LeaseRevokeResponse,
    PutResponse,
    ResponseHeader,
    TxnResponse,
)
from balancer.cluster.store.responses_of_users import AuthChangeResponse
from balancer.cluster.store.tree.commands import TREE_CHANGES, TreeChange, Written

Number = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class RegisterSession(msgspec.Struct, frozen=True, tag="register", omit_defaults=True):
    """Request for a new session, whose number comes from the index of the log entry.

    `client` is set for clients that are not members. The session numbers of such clients start at
    `sessions.CLIENTS_FROM`.
    """

    client: bool = False


class RegisterSessionResponse(msgspec.Struct, frozen=True, tag="register", omit_defaults=True):
    header: ResponseHeader = ResponseHeader()
    session: int = 0


type Request = (
    PutRequest
    | DeleteRangeRequest
    | TxnRequest
    | CompactionRequest
    | LeaseGrantRequest
    | LeaseRevokeRequest
    | RegisterSession
    | UserChange
    | TreeChange
)

type Result = (
    PutResponse
    | DeleteRangeResponse
    | TxnResponse
    | CompactionResponse
    | LeaseGrantResponse
    | LeaseRevokeResponse
    | RegisterSessionResponse
    | AuthChangeResponse
    | Written
)


class Command(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """A request as the log stores it.

    - `session` and `seq` identify the request, so that it is executed once. If `session` is 0, each copy in the log is
      executed.
    - `answered_below`: the client has received the answers to all commands of the session with a lower `seq`.
    - `decided_term`: 0 if a client sent the command. If the leader made the command itself, for example to revoke an
      expired lease, this is the leader's term. Such a command has no effect if its log entry has another term.
    - `user` is the user who sent the request, if the cluster has users. The state machine checks the permissions of
      this user.
    - `login` identifies the password with which the user logged in (`User.login`). 0 means that the user has proven its
      name with a certificate.
    """

    session: Number
    seq: Number
    answered_below: Number
    request: Request
    decided_term: Number = 0
    user: str = ""
    login: Number = 0


class _TreeCommand(Command, frozen=True, array_like=True, omit_defaults=False):
    """A command with more elements, so that its first byte shows its kind. The decoder ignores these elements."""

    padding: int = 0
    more_padding: int = 0


class Ticket(NamedTuple):
    """The numbers that identify a client's change, so that the client can safely send the change again.

    See `Command`.
    """

    session: int
    seq: int
    answered_below: int


class Credential(enum.Enum):
    """What a caller has shown to a cluster without users."""

    CERTIFICATE = enum.auto()  # that of a program
    REGISTRAR = enum.auto()  # a certificate with the right `register`
    ADMIN_CERTIFICATE = enum.auto()
    ADMIN_TOKEN = enum.auto()
    OWN_CONNECTION = enum.auto()  # the private one of the member's balancer


class Caller(NamedTuple):
    """The client that makes a call.

    `user` is the authenticated name, or "" if the cluster has no users. If the client may repeat the call, `ticket`
    identifies the call. `Command` explains `login`.
    """

    user: str = ""
    ticket: Ticket | None = None
    login: int = 0
    credential: Credential | None = None


ANYONE = Caller()
"""A caller without a user or a credential."""

_KINDS = {b"\x98": EntryKind.TREE_COMMAND, b"\x99": EntryKind.TREE_COMMAND_2}
"""By the first byte of a command, which has the number of elements of its msgpack array."""

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Command)


def encode(command: Command) -> bytes:
    """Encode a command as the data of a log entry. Transactions must have passed `checks.check_txn`."""
    if kind_for(command.request) is EntryKind.TREE_COMMAND_2:
        command = _TreeCommand(*msgspec.structs.astuple(command))
    return _encoder.encode(command)


def kind_for(request: Request) -> EntryKind:
    """Return the kind of the log entry for a command with this `request`."""
    return EntryKind.TREE_COMMAND_2 if type(request) in TREE_CHANGES else EntryKind.COMMAND


def kind_of(data: bytes) -> EntryKind:
    """Return the kind of the log entry for an encoded command."""
    return _KINDS.get(data[:1], EntryKind.COMMAND)


def revoked_by(data: bytes) -> int:
    """Return the lease that an encoded command revokes, or 0. Nearly all other commands are not decoded."""
    try:
        request = decode(data).request if b"revoke" in data[:64] else None  # the tag follows three numbers
    except CoordinationError:
        return 0
    return request.ID if isinstance(request, LeaseRevokeRequest) else 0


def decode(data: bytes) -> Command:
    """Raise CoordinationError if the data of a log entry is not a valid command."""
    try:
        return _decoder.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise DAMAGED_COMMAND.error() from error
