"""Turns `balancer secret put` and `remove` into the next version of all secrets."""

import secrets

from balancer.admin.change_requests import BadRequestError
from balancer.admin.changes import RefusedChangeError
from balancer.admin.secrets import CHANGE_BYTES, CHANGE_NAMES, TOTAL_BYTES, TOTAL_NAMES, ListedSecret, SecretsChange
from balancer.config.model.config import NAME, NAME_RULE
from balancer.config.schema.scalars import shown
from balancer.fleet.saved.saved_shared import Copy
from balancer.fleet.shared_config.secret_text import Secret, secrets_in, text_of
from balancer.transport.tls.x509 import Certificate, read_certificates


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


def check_certificates(current: Copy | None, change: SecretsChange, now: float) -> None:
    """Raise RefusedChangeError if a working certificate would be replaced by one that its clients refuse.

    A reload only warns of such a file. But a secret reaches all balancers at once, and its former content is not kept.
    """
    stored = secrets_in(None if current is None else current.text)
    for name in sorted(change.put.keys() & stored.keys()):
        old, new = _leaf_of(stored[name].content), _leaf_of(change.put[name])
        if old is not None and new is not None and old.ends > now and (fault := _fault_of(new, old, now)):
            raise RefusedChangeError(f"{name}: the new certificate {fault}. To replace it anyway, add --force")


def _leaf_of(content: bytes) -> Certificate | None:
    """Return None unless the content is one certificate, or one chain."""
    try:
        certificates = read_certificates(content)
    except ValueError:  # a balancer that uses the secret reports this
        return None
    issuers = {each.issuer for each in certificates if not each.self_signed}
    leaves = [each for each in certificates if each.subject not in issuers]
    return leaves[0] if len(leaves) == 1 else None


def _fault_of(new: Certificate, old: Certificate, now: float) -> str:
    if new.ends < now:
        return "has expired, and the stored one has not"
    hosts = [name for name in old.names if "." in name and " " not in name]  # the name of a CA is no host
    if hosts and not any(map(new.covers, hosts)) and not any(map(old.covers, new.names)):
        return f"is for {new.title}, and for none of the hosts of the stored one, such as {hosts[0]}"
    return ""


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
