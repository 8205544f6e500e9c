"""The labels of backends: the texts that the codes of sticky sessions sign.

A label has the names of the pool and the backend, in the form that all releases sign. An edit can change these, so a
backend also answers to its former labels, and to those that other spellings of its entry would have.

A former label is *reserved* for a day. Meanwhile its cookies are not renewed, because other balancers may still have
the old file. Another backend that has taken the name signs its address instead, which all balancers accept. After
that day, balancers with different pasts agree again.
"""

from collections.abc import Sequence
from typing import NamedTuple

from balancer.config.model.sticky import SessionPast
from balancer.config.renames import Address

RESERVED_FOR = 86400.0  # seconds; enough to bring an edit to all balancers, and for most sessions to return
NO_PAST = SessionPast()


class Labelled(NamedTuple):
    """One address of a backend. `host` is as in the file."""

    pool: str
    name: str
    host: str
    address: Address
    past: SessionPast = NO_PAST

    @property
    def identity(self) -> str:
        return identity_of(self.name, self.host, self.address)

    @property
    def label(self) -> str:
        return f"{self.pool}\0{self.identity}"

    @property
    def address_label(self) -> str:
        return f"{self.pool}\0{_text(self.address)}"

    def implied_labels(self) -> list[str]:
        """Return those of the same entry with or without a name, and with an IP address or a host name."""
        address = _text(self.address)
        if self.identity == address:
            return [self.address_label]
        identities = [address, self.name, f"{self.name} {address}"]
        if self.identity != self.name:
            identities.append(f"{self.host}:{self.address[1]} {address}")
        return [f"{self.pool}\0{each}" for each in identities]


def identity_of(name: str, host: str, address: Address) -> str:
    """Return the text by which hashes place a backend. Each address of a host name has its own."""
    is_looked_up = host and host != address[0]
    return f"{name} {_text(address)}" if is_looked_up else name


def signed_labels(pool: Sequence[Labelled], now: float) -> list[str]:
    """Return the label for new sessions of each backend. `now` is the Unix time."""
    reserved = {label: each for each in pool for label, until in each.past.labels if now < until}
    return [each.label if reserved.get(each.label, each) is each else each.address_label for each in pool]


class Labels(NamedTuple):
    """The labels of a pool. Backends appear by their index."""

    signed: list[str]
    owners: dict[str, int]  # of each accepted label
    outdated: set[str]  # their cookies get renewed
    valid_until: float  # 0 means for ever


def labels_of(pool: Sequence[Labelled], now: float) -> Labels:
    former = sorted((until, label, index) for index, each in enumerate(pool) for label, until in each.past.labels)
    expired = {label: index for until, label, index in former if until <= now}
    reserved = {label: index for until, label, index in former if until > now}
    implied = {label: index for index, each in enumerate(pool) for label in each.implied_labels()}
    signed = signed_labels(pool, now)
    owners = expired | implied | reserved | {label: index for index, label in enumerate(signed)}
    contested = {each.label for each in pool}.difference(signed)
    outdated = contested | (expired.keys() - reserved.keys() - set(signed))
    return Labels(signed, owners, outdated, min((until for until, _, _ in former if until > now), default=0.0))


def _text(address: Address) -> str:
    host, port, path = address
    if path:
        return f"unix:{path}"
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
