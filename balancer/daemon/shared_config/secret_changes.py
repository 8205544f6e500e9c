"""Turns `balancer secret put` and `remove` into the next version of all secrets."""

import secrets

from balancer.admin.change_requests import BadRequestError
from balancer.admin.changes import RefusedChangeError
from balancer.admin.secrets import CHANGE_BYTES, CHANGE_NAMES, TOTAL_BYTES, TOTAL_NAMES, ListedSecret, SecretsChange
from balancer.config.model.config import NAME, NAME_RULE
from balancer.config.schema.scalars import shown
from balancer.daemon.loading.saved_shared import Copy
from balancer.daemon.secret_files import Secret, secrets_in, text_of


def validate(change: SecretsChange) -> None:
    """Raises BadRequestError."""
    names = [*change.put, *change.remove]
    if not 1 <= len(names) <= CHANGE_NAMES or len(set(names)) < len(names):
        raise BadRequestError(400, "bad_body", f"`put` and `remove` have 1 to {CHANGE_NAMES} different names together")
    for name in names:
        if not NAME.fullmatch(name):
            raise BadRequestError(400, "bad_body", f"{shown(name)} is no name; {NAME_RULE}")
    if sum(map(len, change.put.values())) > CHANGE_BYTES:
        raise BadRequestError(413, "body_too_large", f"one change has at most {CHANGE_BYTES:,} bytes")


def changed_text(current: Copy | None, change: SecretsChange, *, author: str, time: str) -> str:
    """An equal content changes nothing. Raises BadRequestError and RefusedChangeError."""
    stored = secrets_in(None if current is None else current.text)
    number = 1 if current is None else current.number + 1
    for name in change.remove:
        if stored.pop(name, None) is None:
            raise BadRequestError(404, "not_found", f"there is no secret {name}; see `balancer secret list`")
    for name, content in change.put.items():
        if name not in stored or stored[name].content != content:
            stored[name] = Secret(content=content, salt=secrets.token_hex(16), number=number, time=time, author=author)
    if len(stored) > TOTAL_NAMES or sum(len(each.content) for each in stored.values()) > TOTAL_BYTES:
        limit = f"{TOTAL_NAMES:,} secrets with {TOTAL_BYTES // 1024**2} MiB together"
        raise RefusedChangeError(f"a cluster has at most {limit}; first use `balancer secret remove`")
    return text_of(stored)


def listed(current: Copy | None) -> list[ListedSecret]:
    return [
        ListedSecret(name=name, version=each.number, size=len(each.content), time=each.time, author=each.author)
        for name, each in secrets_in(None if current is None else current.text).items()
    ]


def in_words(change: SecretsChange) -> str:
    actions = {"put": list(change.put), "remove": list(change.remove)}
    return ", ".join(f"secret {action} {' '.join(names)}" for action, names in actions.items() if names)
