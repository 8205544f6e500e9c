"""Refusals with the same codes and texts as in etcd, because clients compare them (rpctypes/error.go)."""

from typing import NamedTuple

from balancer.cluster.store.errors import Code, CoordinationError


class Refusal(NamedTuple):
    """A refusal in the table below.

    Each use creates a new exception object, because a shared object would keep old tracebacks.
    """

    code: Code
    message: str

    def error(self) -> CoordinationError:
        return CoordinationError(self.code, self.message)


EMPTY_KEY = Refusal(Code.INVALID_ARGUMENT, "etcdserver: key is not provided")
KEY_NOT_FOUND = Refusal(Code.INVALID_ARGUMENT, "etcdserver: key not found")
VALUE_PROVIDED = Refusal(Code.INVALID_ARGUMENT, "etcdserver: value is provided")
LEASE_PROVIDED = Refusal(Code.INVALID_ARGUMENT, "etcdserver: lease is provided")
TOO_MANY_OPERATIONS = Refusal(Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request")
DUPLICATE_KEY = Refusal(Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request")
COMPACTED = Refusal(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
FUTURE_REVISION = Refusal(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
NO_SPACE = Refusal(Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
LEASE_NOT_FOUND = Refusal(Code.NOT_FOUND, "etcdserver: requested lease not found")
LEASE_EXISTS = Refusal(Code.FAILED_PRECONDITION, "etcdserver: lease already exists")
LEASE_TTL_TOO_LARGE = Refusal(Code.OUT_OF_RANGE, "etcdserver: too large lease TTL")
NO_LEADER = Refusal(Code.UNAVAILABLE, "etcdserver: no leader")
LEADER_CHANGED = Refusal(Code.UNAVAILABLE, "etcdserver: leader changed")
TOO_MANY_REQUESTS = Refusal(Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
UNHEALTHY = Refusal(Code.UNAVAILABLE, "etcdserver: unhealthy cluster")
DISK_HANGS = "DISK HANGS: "  # begins an error in the status of a member; etcd has no such error

USER_EMPTY = Refusal(Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
PERMISSION_DENIED = Refusal(Code.PERMISSION_DENIED, "etcdserver: permission denied")
INVALID_TOKEN = Refusal(Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
LOGIN_FAILED = Refusal(Code.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password")
USERS_NOT_ENABLED = Refusal(Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
NO_ROOT_USER = Refusal(Code.FAILED_PRECONDITION, "etcdserver: root user does not exist")
NO_ROOT_ROLE = Refusal(Code.FAILED_PRECONDITION, "etcdserver: root user does not have root role")
USER_EXISTS = Refusal(Code.FAILED_PRECONDITION, "etcdserver: user name already exists")
USER_NOT_FOUND = Refusal(Code.FAILED_PRECONDITION, "etcdserver: user name not found")
ROLE_EMPTY = Refusal(Code.INVALID_ARGUMENT, "etcdserver: role name is empty")
ROLE_EXISTS = Refusal(Code.FAILED_PRECONDITION, "etcdserver: role name already exists")
ROLE_NOT_FOUND = Refusal(Code.FAILED_PRECONDITION, "etcdserver: role name not found")
ROLE_NOT_GRANTED = Refusal(Code.FAILED_PRECONDITION, "etcdserver: role is not granted to the user")
PERMISSION_NOT_GIVEN = Refusal(Code.INVALID_ARGUMENT, "etcdserver: permission not given")
PERMISSION_NOT_GRANTED = Refusal(Code.FAILED_PRECONDITION, "etcdserver: permission is not granted to the role")
INVALID_USER_CHANGE = Refusal(Code.INVALID_ARGUMENT, "etcdserver: invalid auth management")

# etcd's lock and election services set no code for these errors. gRPC then uses code 2.
LOCK_SESSION_EXPIRED = Refusal(Code.UNKNOWN, "mutex: session is expired")
ELECTION_NOT_LEADER = Refusal(Code.UNKNOWN, "election: not leader")
ELECTION_NO_LEADER = Refusal(Code.UNKNOWN, "election: no leader")
ELECTION_SESSION_EXPIRED = Refusal(Code.UNKNOWN, "election: session expired")
LEADER_NOT_GIVEN = Refusal(Code.UNKNOWN, '"leader" field must be provided')

# Refusals that do not exist in etcd.
DAMAGED_COMMAND = Refusal(Code.UNKNOWN, "coordination: the log holds a command that cannot be read")
UNKNOWN_SESSION = Refusal(Code.UNAVAILABLE, "coordination: the session is unknown or was given up")
ALREADY_ANSWERED = Refusal(Code.UNAVAILABLE, "coordination: this command was answered before")
ANSWER_TOO_LARGE = Refusal(Code.UNAVAILABLE, "coordination: the command was done; its answer was too large to keep")
NUMBER_USED = Refusal(Code.INVALID_ARGUMENT, "coordination: this number of the session was given to another change")
TOO_MANY_KEYS = Refusal(
    Code.INVALID_ARGUMENT, "coordination: compares and ranges of the transaction have too many keys"
)
NO_TICKET = Refusal(
    Code.INVALID_ARGUMENT,
    "coordination: a numbered change needs an open session, a seq of at least 1, and an answered_below up to seq",
)
BAD_NAME = Refusal(
    Code.INVALID_ARGUMENT,
    "coordination: the name of a user or role may have up to 256 characters, no control characters, and no colon at "
    "its start",
)
CREDENTIAL_NEEDED = Refusal(
    Code.PERMISSION_DENIED,
    "coordination: permission denied; keys below /balancer/, backups, and changes of users and members need a "
    "credential. Log in as root, with the admin token of this member's balancer as the password",
)
ADMIN_NEEDED = Refusal(
    Code.PERMISSION_DENIED,
    "coordination: permission denied; keys below /balancer/, backups, and changes of users and members need a "
    "certificate that was made with --may admin",
)
REGISTER_NEEDED = Refusal(
    Code.PERMISSION_DENIED,
    "coordination: permission denied; the keys of a pool's `backends_from` and their leases need a credential. Use a "
    "certificate that was made with --may register, or run `balancer cluster register` as root on a member's machine",
)
REVOKED = Refusal(Code.PERMISSION_DENIED, "coordination: permission denied; this certificate was revoked")
REMOTE_ANONYMOUS = Refusal(
    Code.PERMISSION_DENIED,
    "coordination: permission denied; a client on another machine needs a certificate until users are enabled, unless "
    "the member has `insecure: true`",
)
TOO_MANY_USERS = Refusal(
    Code.RESOURCE_EXHAUSTED, "coordination: users and roles take up all their space; delete some of them first"
)
