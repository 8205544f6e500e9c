"""Checks of sticky sessions and of `hash_by`."""

from collections.abc import Iterator

from balancer.config.checks.foreign_variables import translated
from balancer.config.checks.headers import values
from balancer.config.model import UNEDITABLE_FIELDS
from balancer.config.model.value_names import named
from balancer.config.reading.source import Path, Source
from balancer.config.schema.file import File
from balancer.config.schema.pools import Pool
from balancer.config.schema.scalars import shown
from balancer.config.schema.sticky import Sticky
from balancer.errors import Problem

_OF_COOKIES = ("application_cookie", "cookie", "path", "domain", "same_site", "max_age")
_UNUSED_KEYS = {
    "cookie": ("header",),
    "header": _OF_COOKIES,
    "address": (*_OF_COOKIES, "header", "secret_file", "ends_after", "start_grace"),
}
# A code in front of their values would break them.
_RESERVED_FIELDS = (*UNEDITABLE_FIELDS, "host", "authorization", "content-type", "location", "x-request-id")


def check_sticky(file: File, source: Source) -> Iterator[Problem]:
    names: dict[str, str] = {}
    for name, pool in file.pools.items():
        place: Path = ("pools", name)
        yield from _hash_by(pool, place, source)
        sticky = pool.sticky
        if sticky is None or source.damaged((*place, "sticky")):
            continue
        yield from _sticky(sticky, (*place, "sticky"), source)
        if sticky.by == "cookie" and sticky.cookie is not None:
            other = names.setdefault(sticky.cookie, name)
            if _share_only_some(file.pools[other], pool):
                yield source.problem(
                    (*place, "sticky", "cookie"),
                    f"pool {shown(other)} has a cookie with the same name, but shares only some servers; a session "
                    "moves when its user reaches a pool without its server; list the same servers, or remove this key",
                    warning=True,
                )


def _share_only_some(first: Pool, second: Pool) -> bool:
    ours, theirs = ({backend.address for backend in pool.backends if not backend.backup} for pool in (first, second))
    return ours != theirs and not ours.isdisjoint(theirs)


def _sticky(sticky: Sticky, place: Path, source: Source) -> Iterator[Problem]:
    for key in _UNUSED_KEYS[sticky.by]:
        if source.given((*place, key)):
            yield source.problem((*place, key), f"has no effect with by: {sticky.by}; remove one of the two")
    if sticky.by == "header":
        yield from _header(sticky.header, place, source)
    if sticky.cookie is not None and sticky.cookie == sticky.application_cookie:
        yield source.problem(
            (*place, "cookie"), "is the cookie of the application; give the balancer's cookie another name, or none"
        )


def _header(name: str | None, place: Path, source: Source) -> Iterator[Problem]:
    if name is None:
        yield source.problem(place, "needs the name of the field; write, for example, {header: Mcp-Session-Id}")
    elif name.lower() in ("cookie", "set-cookie"):
        yield source.problem(
            (*place, "header"), "is not for cookies; write, for example, application_cookie: JSESSIONID"
        )
    elif name.lower() in _RESERVED_FIELDS:
        yield source.problem(
            (*place, "header"),
            f"backends cannot name a session in {name}; for a value that clients choose, write "
            "strategy: consistent_hash with hash_by",
        )


def _hash_by(pool: Pool, place: Path, source: Source) -> Iterator[Problem]:
    spot = (*place, "hash_by")
    by_address = pool.sticky is not None and pool.sticky.by == "address"
    if by_address and source.given((*place, "strategy")) and not source.damaged((*place, "strategy")):
        why = "with sticky: address, because the address of a client determines its backend"
        if pool.strategy == "adaptive" and pool.adaptive_concurrency is None:
            message = f"only switches adaptive_concurrency on {why}; write adaptive_concurrency: true instead"
        else:
            message = f"has no effect {why}; remove one of the two"
        yield source.problem((*place, "strategy"), message, warning=True)
    hashes = pool.strategy == "consistent_hash" and not by_address
    if pool.hash_balance_factor is not None and not hashes and not source.damaged((*place, "strategy")):
        message = "needs strategy: consistent_hash, without sticky: address; write that, or remove this key"
        yield source.problem((*place, "hash_balance_factor"), message)
    if not source.given(spot) or source.damaged(spot):
        return
    if not hashes:
        yield source.problem(spot, "only the strategy consistent_hash uses it; write strategy: consistent_hash")
        return
    if any(named(pool.hash_by)):
        yield from values(pool.hash_by, spot, source)
        return
    ours, _ = translated(source.written(spot))
    write = ours if any(named(ours)) else 'a value of the request, such as "{client}" or "{path}", in quotes'
    yield source.problem(
        spot, f"{shown(pool.hash_by)} is the same for all requests, so one backend would get all of them; write {write}"
    )
