"""X-Original-Host, X-Original-URL and X-Rewrite-URL of a trusted proxy, which may be a visitor's invention.

Some backends serve what these fields name. Invariant: they get them only if that has no further guards.
"""

import re
from collections.abc import Callable, Collection
from itertools import product
from typing import Final

from balancer.errors import ProtocolError
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.proxy_fields import URL_FIELDS
from balancer.protocols.http1.target import check_host, split_query
from balancer.routing.guards import Guards
from balancer.routing.host_edits import name_for

_ORIGIN: Final = re.compile(rb"\A[^/:]+://[^/?]*")  # frameworks use only the rest of an absolute URL
_TARGET: Final = re.compile(rb"/[^\x00-\x20#\\]*")

type Find = Callable[[RequestHead], Guards | None]


def drop_guarded_urls(head: RequestHead, reported_host: bytes, own: Guards, find: Find, sites: Collection[str]) -> None:
    """Remove the fields unless they are harmless. A refusal would break sites whose backends ignore them."""
    try:
        is_harmless = _are_harmless(head, reported_host, own, find, sites)
    except ProtocolError:
        is_harmless = False
    if not is_harmless:
        head.rare.forwarding = [field for field in head.rare.forwarding if field[0] not in URL_FIELDS]


def _are_harmless(head: RequestHead, reported_host: bytes, own: Guards, find: Find, sites: Collection[str]) -> bool:
    fields = [(name, value) for name, value, _ in head.rare.forwarding if name in URL_FIELDS]
    values = dict(fields)
    if len(values) < len(fields):  # backends join repeated fields, or choose one
        return False
    hosts = {head.host, reported_host}
    if original_host := values.pop(b"x-original-host", b""):
        hosts.add(check_host(original_host))
    targets = {_ORIGIN.sub(b"", value) or b"/" for value in values.values()}
    if not all(map(_TARGET.fullmatch, targets)):
        return False
    for host, target in product(hosts, {head.target, *targets}):
        other = find(head.with_target(target).with_host(host))
        if other is None or other.refuses:
            # A proxy that rewrites Host reports a name that no route knows.
            if host == head.host or name_for(sites, host.decode("latin-1")) is not None:
                return False
        elif other.checks_more(own) or other.replaces_pages_of(host):
            return False
        elif other.answers and host == head.host and split_query(target)[0] != b"/":
            return False  # a fixed answer may hide a page, as in `path_guards`
    return True
