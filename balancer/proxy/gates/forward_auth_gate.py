"""The gate that asks a login service, such as Authelia, Authentik or oauth2-proxy, about each request.

The service gets a GET request with the header fields of the client, and with further fields that describe the client's
request. If the service answers 2xx, the client's request may pass. The fields listed in `copy_headers` are then copied
from the answer to the request for the backend. With any other status, the client gets the answer of the service. nginx
calls this `auth_request`, Traefik `forwardAuth`, and Caddy `forward_auth`.

Several services are asked one after the other. Each gets the fields that were copied from the earlier ones.

Invariant: a request passes only if a complete head with a status of 2xx has arrived from every service.
"""

from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from balancer.config import model
from balancer.errors import AUTH_FAILED, AUTH_REFUSED, AUTH_TIMEOUT, AUTH_UNAVAILABLE, LOOP, Outcome, ProtocolError
from balancer.protocols.http1.field_lines import Names, field_names, without_fields
from balancer.protocols.http1.forwarding import remaining_lines
from balancer.protocols.http1.message import PLAIN
from balancer.protocols.http1.target import normalise_path, with_one_first_slash
from balancer.proxy.exchange.local_replies import passed_on
from balancer.proxy.exchange.route_entry import route_for
from balancer.proxy.upstream.own_request import OwnRequest, OwnResponse
from balancer.proxy.upstream.pool_plan import AttemptTimeouts, Destination
from balancer.proxy.upstream.request import backend_request
from balancer.routing.edits import RouteEdits, as_private, one_after_the_other
from balancer.routing.header_editor import HeaderEditor
from balancer.routing.readings import Kind, Reader, readings, remove_dot_segments
from balancer.routing.sign_in import LOCATION, SignInUrl

if TYPE_CHECKING:
    from collections.abc import Awaitable, Mapping

    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.local_replies import LocalReply
    from balancer.proxy.gates.identity_gate import IdentityGate
    from balancer.proxy.upstream.pool_plan import PoolPlan
    from balancer.routing.values import RequestValues

# The fields that describe the client's request to the login service. If the request already has such fields, we drop
# them. Otherwise a client could bypass the login by naming a public URL. This also applies to requests from trusted
# proxies, because many proxies forward such fields from their clients.
_DESCRIBING: Final = field_names(
    (
        *("x-forwarded-method", "x-forwarded-uri", "x-real-ip"),
        *("x-original-method", "x-original-url", "x-original-uri"),
    )
)
# The fields about the request's body, and about the client's cached copy of the page. The login service does not need
# these fields.
_ABOUT_BODY: Final = field_names(
    (
        *("content-length", "expect", "range"),
        *("if-match", "if-none-match", "if-modified-since", "if-unmodified-since", "if-range"),
    )
)
_WRITTEN_AGAIN: Final = field_names(("content-length", "date"))
_BY_STATUS: Final = {503: AUTH_UNAVAILABLE, 504: AUTH_TIMEOUT}


class _Service:
    """One login service. `replaced` finds the lines of the fields that it may set."""

    __slots__ = (
        "_copied",
        "_destination",
        "_editor",
        "_identity",
        "_path",
        "_sign_in",
        "_timeout",
        "replaced",
        "user_field",
    )

    def __init__(self, settings: model.ForwardAuth, pool: PoolPlan, identity: IdentityGate | None) -> None:
        self._identity = identity
        pairs = [name.partition(">") for name in settings.copy_headers]
        names = [(source, target or source) for source, _, target in pairs]
        self._copied = [(source.lower().encode("ascii"), target.encode("ascii")) for source, target in names]
        self.replaced = _lines_named([target for _, target in names])
        user = settings.user or next((source for source, _ in names), "")
        self.user_field = user.lower().encode("ascii")
        self._destination = Destination(pool, AttemptTimeouts(pool.timeouts, {}), [], None)
        self._editor = HeaderEditor(settings.headers)
        self._path = settings.path.encode("ascii")
        self._sign_in = _sign_in_of(settings.sign_in)
        self._timeout = settings.timeout

    def ask(
        self, exchange: Exchange, described: bytes, earlier: list[_Service], copied: bytes
    ) -> Awaitable[OwnResponse | Outcome]:
        """`described` are the fields about the client's request, and `copied` those of the `earlier` services."""
        head, host = exchange.head, self._destination.pool.host
        if host is None and head.rare.host_from_target:
            host = head.host_field
        editor = self._editor.for_request(exchange.values().for_backends())

        def edit(lines: bytes, ours: bytes) -> tuple[bytes, bytes]:
            if self._identity is not None:  # the service may decide by identity headers
                lines, ours = self._identity.edit(lines, ours, exchange.admission.identity)
            for service in earlier:
                lines, ours = without_fields(lines, service.replaced), without_fields(ours, service.replaced)
            lines = without_fields(without_fields(lines + copied, _DESCRIBING), _ABOUT_BODY)
            return editor.apply_to_request(lines + described, without_fields(ours, _DESCRIBING))

        question = head.as_get(self._path)
        request = backend_request(question, self._path, host, exchange.downstream.forwarder.block(head), edit)
        return OwnRequest(exchange, question, self._destination).send(request, self._timeout)

    def copy(self, fields: dict[bytes, list[bytes]], earlier: bytes) -> bytes:
        """Return the lines that were copied from `earlier` services, and those from the `fields` of an answer."""
        own = [b"\r\n%b: %b" % (target, value) for source, target in self._copied for value in fields.get(source, ())]
        return without_fields(earlier, self.replaced) + b"".join(own)

    def refuse(
        self, exchange: Exchange, answer: OwnResponse, lines: bytes, cookies: bytes, earlier_cookies: bytes
    ) -> LocalReply:
        """Return the response to a request that may not pass. `lines` are the field lines of the answer."""
        status = answer.head.status
        to = b""
        if status == 401 and self._sign_in is not None:
            to = self._sign_in.fill(exchange.values()) if isinstance(self._sign_in, SignInUrl) else _location(lines)
        if to:
            return passed_on(exchange, AUTH_REFUSED, 302, b"\r\nLocation: " + to + earlier_cookies + cookies, b"")
        if answer.body is None:
            return exchange.refusal(AUTH_FAILED)
        outcome = AUTH_REFUSED if status < 500 else AUTH_FAILED
        lines = without_fields(lines, _WRITTEN_AGAIN)
        if earlier_cookies:  # an earlier service may have renewed the session
            lines = earlier_cookies + as_private(lines)
        return passed_on(exchange, outcome, status, lines, answer.body)


class _Admission(NamedTuple):
    """The field lines that the services give to the request, and to its response."""

    copied: bytes
    cookies: bytes


class ForwardAuthGate:
    """Asks the services of one route. With `strict`, other readings of a path count too."""

    __slots__ = ("_replaced", "_services", "_strict", "_user_position", "checks_login")

    def __init__(
        self,
        settings: model.ForwardAuth,
        pools: Mapping[str, PoolPlan],
        identity: IdentityGate | None,
        *,
        strict: bool,
    ) -> None:
        self._strict = strict
        self.checks_login = True
        self._services = [
            _Service(each, pools[name], identity) for each, name in zip(settings.chain, settings.pools, strict=True)
        ]
        self._replaced = _lines_named(settings.copied)
        self._user_position = settings.user_position

    def check(self, exchange: Exchange) -> LocalReply | Awaitable[LocalReply | None]:
        """Ask the services. Raises ProtocolError if the path of the request is invalid or ambiguous."""
        head = exchange.head
        if head.rare is not PLAIN and exchange.downstream.forwarder.loops(head):
            return exchange.refusal(LOOP)
        path = b"/" if head.target == b"*" else head.path_with_parameters
        if self._strict and head.unusual_path:
            remove_dot_segments(head)
            if head.unusual_path:
                return self._verdict_on_readings(exchange, path)
        return self._verdict(exchange, path)

    def skip(self, exchange: Exchange) -> None:
        """Called when the client needs no login. Remove the fields that only the services may set, because a client
        could otherwise pretend to be any user.
        """
        if self._replaced is not None:
            exchange.change_fields(partial(self._extend, b"", b""))

    async def _verdict_on_readings(self, exchange: Exchange, path: bytes) -> LocalReply | None:
        head = exchange.head
        received = head.unusual_path
        forms = readings(received, Reader.LOGIN_SERVICE)
        as_url = [each.path for each in forms if each.kind is Kind.URL]
        others = {each.path for each in forms if each.kind is not Kind.URL}
        if head.received_target:  # another reading may have chosen the route
            others.add(head.path)
        else:
            others = {each for each in others - {normalise_path(received)} if _has_other_route(exchange, each)}
        cookies = b""
        if as_url:
            answer = await self._ask(exchange, max(as_url, key=len))  # the longest has the client's escapes
            if isinstance(answer, _Admission):
                cookies = answer.cookies
            else:
                head.send_as(with_one_first_slash(received))
        for other in sorted(others - {path}):
            answer = await self._ask(exchange, other, cookies)
            if not isinstance(answer, _Admission):
                return answer
            cookies = answer.cookies
        return await self._verdict(exchange, path, cookies)

    async def _verdict(self, exchange: Exchange, path: bytes, cookies: bytes = b"") -> LocalReply | None:
        """Return None if the client's request may pass, and otherwise the response for the client."""
        answer = await self._ask(exchange, path, cookies)
        if not isinstance(answer, _Admission):
            return answer
        if self._replaced is not None or answer.cookies:
            exchange.change_fields(partial(self._extend, answer.copied, answer.cookies))
        return None

    async def _ask(self, exchange: Exchange, path: bytes, cookies: bytes = b"") -> LocalReply | _Admission:
        """Ask each service about `path`. `cookies` has the lines that earlier answers have set."""
        described = _description(exchange.values(), path)
        copied = b""
        for position, service in enumerate(self._services):
            answer = await service.ask(exchange, described, self._services[:position], copied)
            if isinstance(answer, Outcome):
                return exchange.refusal(_BY_STATUS.get(answer.status, AUTH_FAILED))
            head = answer.head
            lines = remaining_lines(head.raw, head.line_end, head.cuts)
            fields = _by_name(lines)
            new_cookies = b"".join([b"\r\nSet-Cookie: " + value for value in fields.get(b"set-cookie", ())])
            if not 200 <= head.status < 300:
                return service.refuse(exchange, answer, lines, new_cookies, cookies)
            if position == self._user_position:
                exchange.log_in(next(iter(fields.get(service.user_field, ())), b""))
            copied = service.copy(fields, copied)
            cookies += new_cookies
        return _Admission(copied, cookies)

    def _extend(self, copied: bytes, cookies: bytes, edits: RouteEdits) -> RouteEdits:
        """Extend `edits`: add the `copied` fields to the request, and add `cookies` to the response. The route's own
        changes come last, so they can replace these fields.
        """
        before = edits.edit_request

        def edit_request(lines: bytes, ours: bytes) -> tuple[bytes, bytes]:
            lines = without_fields(lines, self._replaced) + copied
            ours = without_fields(ours, self._replaced)
            return (lines, ours) if before is None else before(lines, ours)

        def add_cookies(lines: bytes) -> bytes:
            return as_private(lines) + cookies

        last = add_cookies if cookies else None
        return RouteEdits(
            edit_request,
            one_after_the_other(edits.edit_response, last),
            one_after_the_other(edits.edit_error, last),
        )


def _has_other_route(exchange: Exchange, path: bytes) -> bool:
    try:
        return route_for(exchange, exchange.head.with_path(path)) is not route_for(exchange, exchange.head)
    except ProtocolError:
        return True


def _lines_named(names: list[str]) -> Names:
    """Find the lines of fields in each spelling that a backend could confuse, also if a name has an underscore."""
    return field_names([name.lower().replace("_", "-") for name in names])


def _sign_in_of(text: str | None) -> SignInUrl | str | None:
    return SignInUrl(text) if text is not None and text != LOCATION else text


def _description(values: RequestValues, path: bytes) -> bytes:
    """Return the fields that describe the request of the client, with the normalised `path`."""
    head = values.head
    uri = path + b"?" + head.query if head.query else path
    view, method = values.view, head.method
    client = values.get("client")
    lines = (
        *(b"\r\nX-Forwarded-Method: ", method, b"\r\nX-Forwarded-Uri: ", uri),
        *(b"\r\nX-Original-Method: ", method, b"\r\nX-Original-URL: ", view.scheme, b"://", view.authority, uri),
        *((b"\r\nX-Real-IP: ", client) if client else ()),
        *(() if head.request_id else (b"\r\nX-Request-Id: ", values.request_id)),
    )
    return b"".join(lines)


def _by_name(lines: bytes) -> dict[bytes, list[bytes]]:
    """Return the values of all field lines that are not empty, by name in lower case."""
    fields: dict[bytes, list[bytes]] = {}
    for line in lines.split(b"\r\n")[1:]:
        name, _, value = line.partition(b":")
        value = value.strip(b" \t")
        if value:
            fields.setdefault(name.lower(), []).append(value)
    return fields


def _location(lines: bytes) -> bytes:
    return next(iter(_by_name(lines).get(b"location", ())), b"")
