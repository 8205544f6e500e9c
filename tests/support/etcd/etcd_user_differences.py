"""The rules of the permitted differences that are about users. `etcd_differences` explains what rules are."""

import json
from base64 import b64decode, b64encode
from typing import Any

from tests.support.etcd.etcd_answers import Outcome
from tests.support.etcd.etcd_steps import Call, Login, Step

DENIED = "etcdserver: permission denied"
_NEEDS_USER = ("etcdserver: user name is empty", "etcdserver: invalid auth token")
_FOR_STRANGERS = (
    *("/v3/lease/grant", "/v3/lease/keepalive", "/v3/lease/leases", "/v3/lease/timetolive", "/v3/kv/compaction"),
    *("/v3/kv/lease/leases", "/v3/kv/lease/timetolive"),
    *("/v3/maintenance/status", "/v3/cluster/member/list", "/v3/election/observe", "/v3/kv/txn"),
)
"""What etcd serves without a user; transactions if they are empty."""

FOREIGN = b"z of another user"
"""A key that only planned sequences have."""

DENIED_WAITER = 203
"""The lease of a client that loses its rights while it waits."""


def _calls(step: Step, *paths: str) -> bool:
    return isinstance(step, Call) and step.path in paths


def _refused(ours: Outcome, theirs: Outcome, *messages: str) -> bool:
    """Whether only we refuse, with one of these errors."""
    return theirs.status == 200 and ours.status != 200 and any(json.dumps(message) in ours.text for message in messages)


def strangers(step: Step, ours: Outcome, theirs: Outcome) -> bool:
    return _calls(step, *_FOR_STRANGERS) and _refused(ours, theirs, *_NEEDS_USER)


def tokens_without_users(step: Step, ours: Outcome, theirs: Outcome) -> bool:
    return ours.status == 200 and theirs.status == 401 and isinstance(step, Call) and step.login == "root"


def bearer_tokens(step: Step, ours: Outcome, theirs: Outcome) -> bool:
    return ours.status == 200 and theirs.status == 401 and isinstance(step, Call) and "Bearer" in step.login


def login_without_password(step: Step, ours: Outcome, theirs: Outcome) -> bool:
    if not isinstance(step, Login) and not _calls(step, "/v3/auth/authenticate"):
        return False
    return "password was given for no password user" in theirs.text and "invalid user ID or password" in ours.text


def rights_in_transactions(step: Step, ours: Outcome, theirs: Outcome) -> bool:
    return _calls(step, "/v3/kv/txn", "/v3/lock/lock") and _refused(ours, theirs, DENIED)


def rights_for_leases(step: Step, ours: Outcome, theirs: Outcome) -> bool:
    paths = [f"{folder}/lease/{name}" for folder in ("/v3", "/v3/kv") for name in ("timetolive", "keepalive", "leases")]
    return _calls(step, *paths) and _refused(ours, theirs, DENIED)


def waiters_without_rights(step: Step, ours: Outcome, theirs: Outcome) -> bool:
    """Whether the only key in a queue is that of a client without rights, and ours has no such key."""
    if not _calls(step, "/v3/kv/range") or not ours.status == theirs.status == 200 or "kvs" in ours.json:
        return False
    return [kv.get("lease") for kv in theirs.json.get("kvs", [])] == [str(DENIED_WAITER)]


def changed_permissions(step: Step, ours: Outcome, theirs: Outcome) -> bool:
    """Theirs lists a right that ours has replaced, or grants it."""
    if _calls(step, "/v3/kv/range"):
        return _refused(ours, theirs, DENIED)
    if not _calls(step, "/v3/auth/role/get") or not ours.status == theirs.status == 200:
        return False
    mine, other = (one.json.get("perm", []) for one in (ours, theirs))
    return len(mine) < len(other) and all(right in other for right in mine)


def backward_ranges(step: Step, ours: Outcome, theirs: Outcome) -> bool:
    if not isinstance(step, Call) or step.path != "/v3/kv/range" or ours.status != 200 or DENIED not in theirs.text:
        return False
    key, end = (b64decode(step.body.get(name, "")) for name in ("key", "range_end"))
    return b"\0" < end <= key


def permissions_without_keys(step: Step, ours: Outcome, theirs: Outcome) -> bool:
    return _calls(step, "/v3/auth/role/grant") and _refused(ours, theirs, "etcdserver: invalid auth management")


def names_of_users(step: Step, ours: Outcome, theirs: Outcome) -> bool:
    return theirs.status == 200 and ours.status == 400 and "the name of a user or role may have" in ours.text


def _is_denied(message: Any) -> bool:
    """Whether a watch was refused because of missing rights."""
    return DENIED in message.get("cancel_reason", "") and "created" in message


def until_denied(told: list[Any], theirs: list[Any]) -> list[Any]:
    """If only our watch was canceled because of missing rights, return the messages of theirs.

    Until then, both must have got the same messages.
    """
    if not told or DENIED not in told[-1].get("cancel_reason", "") or _is_denied(told[-1]):
        return told
    return theirs if told[:-1] == theirs[: len(told) - 1] else told


def watch_was_open(told: list[Any], theirs: list[Any]) -> list[Any]:
    """If our watch was refused and theirs showed the key of another user, return the messages of theirs."""
    seen = b64encode(FOREIGN).decode() in json.dumps(theirs)
    return theirs if seen and len(told) == 1 and _is_denied(told[0]) else told


def beside_denied(told: list[Any], theirs: list[Any]) -> list[Any]:
    """If a refused watch in the same stream stopped the events of their watch, return our messages without events."""
    if not any(map(_is_denied, theirs)) or any("kv" in message for message in theirs):
        return told
    return [message for message in told if "kv" not in message]


def only_first_denied(told: list[Any], theirs: list[Any]) -> list[Any]:
    """If our stream ended after the first refusal and theirs refused further watches, return the messages of theirs."""
    return theirs if len(told) == 1 and all(map(_is_denied, theirs)) and told == theirs[:1] else told
