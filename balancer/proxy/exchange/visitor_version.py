"""Chooses the version for a request during a deployment, and gives a new visitor a ticket (see `versions`).

A sticky session decides first, then the key of a pool that hashes, then the ticket.

Invariant: a cache in front stores no response of a version on trial. It would give that to all visitors, and keep it
after a rollback.
"""

from functools import partial
from zlib import crc32

from balancer.config.model.pools import VERSION_COOKIE
from balancer.protocols.http1.forwarding import Edit
from balancer.proxy.exchange.admission import Change
from balancer.proxy.upstream.affinity import Affinity, client_key
from balancer.proxy.upstream.requester import Requester
from balancer.proxy.upstream.session_cookies import cookie_values, is_for_shared_caches
from balancer.proxy.upstream.versions import TICKETS, Side, Versions
from balancer.routing.edits import RouteEdits, as_private, one_after_the_other
from balancer.routing.private_responses import always_private

_NAME = f"{VERSION_COOKIE}=".encode()
# Caches such as Varnish pass all requests with cookies, so a ticket must not outlast its deployment for long.
_TICKET_SECONDS = 3600


def choose_version(
    requester: Requester, versions: Versions, affinity: Affinity | None, *, secure: bool
) -> tuple[Side, list[Change]]:
    """Also return the changes that the response needs."""
    side, cookie = _side_and_cookie(requester, versions, affinity, secure=secure)
    changes: list[Change] = []
    if side.is_new and not versions.is_final:
        changes.append(hidden_from_caches)
    if cookie is not None:
        changes.append(partial(_with_edit, cookie))
    return side, changes


def hidden_from_caches(edits: RouteEdits) -> RouteEdits:
    return _with_edit(always_private, edits)


def _side_and_cookie(
    requester: Requester, versions: Versions, affinity: Affinity | None, *, secure: bool
) -> tuple[Side, Edit | None]:
    if known := _known_side(requester, versions, affinity):
        return known, None
    head = requester.head
    is_page = any(b"text/html" in value for value in head.field(b"accept"))
    for value in cookie_values(head, _NAME):
        if value.isdigit() and len(value) <= 2:
            side = versions.side_for(int(value))
            # The new version renews its tickets, so that nobody moves back in a long deployment.
            return side, partial(_set_cookie, int(value), secure, is_page) if side.is_new else None
    if head.field(b"sec-fetch-site") and not is_page:  # only browsers send it; Node also sends Sec-Fetch-Mode
        # A tab that was open before sends several requests at once, which must agree.
        ticket = crc32(b" ".join([client_key(requester.values), *head.field(b"user-agent")])) % TICKETS
    else:
        ticket = versions.draw_ticket(requester.context.rng)
    has_sessions = affinity is not None and affinity.codes is not None
    if has_sessions and not is_page:  # a page needs a ticket too, because it may come from the cache
        return versions.side_for(ticket), None
    return versions.side_for(ticket), partial(_set_cookie, ticket, secure, is_page)


def _known_side(requester: Requester, versions: Versions, affinity: Affinity | None) -> Side | None:
    if affinity is not None:
        for _, home in [] if affinity.codes is None else affinity.codes.find(requester.head):
            if home.eligible or home.keeps_sessions:
                return versions.side_of(home)
        if key := affinity.key(requester.values, is_tunnel=False):
            return versions.side_for(crc32(key) % TICKETS)
    if versions.percent in (0, TICKETS):
        return versions.side_for(0)
    return None


def _with_edit(added: Edit, edits: RouteEdits) -> RouteEdits:
    edit = one_after_the_other(edits.edit_response, added)
    return RouteEdits(edits.edit_request, edit, edits.edit_error)


def _set_cookie(ticket: int, secure: bool, is_page: bool, lines: bytes) -> bytes:
    """A CDN must not store a cookie, so files that are meant for it get none."""
    if is_for_shared_caches(lines) and not is_page:
        return lines
    line = b"\r\nSet-Cookie: %b%d; Path=/; Max-Age=%d; HttpOnly; SameSite=Lax" % (_NAME, ticket, _TICKET_SECONDS)
    return as_private(lines) + line + (b"; Secure" if secure else b"")
