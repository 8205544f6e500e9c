"""Handles the requests that change something. This module checks the HTTP request, calls `SupervisorChanges`, and
returns the result to the client.

Without a token, such a request must have the content type application/json. The reason: a web page can
make a browser send a form to another site. But the page can send JSON only if the other site permits it (WHATWG Fetch,
CORS-safelisted request headers).
"""

from typing import Literal
from urllib.parse import parse_qsl, quote

import msgspec

from balancer import __version__
from balancer.admin.authors import Author
from balancer.admin.changes import LiveWeight, NewBackend, Outcome, SupervisorChanges
from balancer.admin.secrets import PATH as SECRETS_PATH
from balancer.admin.shared_config import PUSH_PATH
from balancer.config.schema.scalars import shown
from balancer.errors import BalancerError
from balancer.transport.api.http_server import Request, Response

BODY_MAX = 64 * 1024  # bytes; a change has about a hundred bytes
_MESSAGE_MAX = 300
_FLAGS = {"1": True, "0": False}

_CHANGE_LIKE = '{"weight": 3, "state": "drain"}'
_BACKEND_LIKE = '{"address": "10.0.0.7:80", "name": "c", "weight": 3}'


class BadRequestError(BalancerError):
    """The request is invalid. The client gets `status`."""

    def __init__(self, status: int, code: str, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.code = code


class _Change(msgspec.Struct, forbid_unknown_fields=True):
    """The body of a PATCH."""

    weight: LiveWeight | msgspec.UnsetType = msgspec.UNSET
    state: Literal["active", "drain"] | msgspec.UnsetType = msgspec.UNSET
    sessions: Literal["keep", "move"] | msgspec.UnsetType = msgspec.UNSET
    tunnels: Literal["end"] | msgspec.UnsetType = msgspec.UNSET
    everywhere: bool | None = msgspec.field(default=None, name="cluster")


class _Addition(NewBackend, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of a POST."""

    everywhere: bool | None = msgspec.field(default=None, name="cluster")


class ChangeRequests:
    """Has one method per kind of request. Each raises BadRequestError and the exceptions of `SupervisorChanges`."""

    def __init__(self, changes: SupervisorChanges) -> None:
        self._changes = changes

    async def patch_backend(self, request: Request, pool: str, name: str) -> Response:
        change = decoded_body(request, _Change, _CHANGE_LIKE)
        weight = None if change.weight is msgspec.UNSET else change.weight
        drained = None if change.state is msgspec.UNSET else change.state == "drain"
        outcome = Outcome()
        keep_sessions = change.sessions == "keep"
        if change.sessions is not msgspec.UNSET and not drained:
            raise BadRequestError(400, "bad_body", 'sessions belongs to a drain; write {"state": "drain"} as well')
        if weight is not None or drained is not None:
            outcome = await self._changes.change(
                pool,
                name,
                weight=weight,
                drained=drained,
                everywhere=change.everywhere,
                keep_sessions=keep_sessions,
                author=author_of(request),
            )
        elif change.tunnels is msgspec.UNSET:
            raise BadRequestError(400, "bad_body", f"nothing to change; write weight, state or both, as {_CHANGE_LIKE}")
        if change.tunnels is not msgspec.UNSET:
            await self._changes.end_tunnels(pool, name)
        return _json(200, _answer(pool, name, outcome))

    async def post_backend(self, request: Request, pool: str) -> Response:
        spec = decoded_body(request, _Addition, _BACKEND_LIKE)
        try:
            entry = spec.entry()
        except ValueError as error:
            raise BadRequestError(400, "bad_body", str(error)) from None
        outcome = await self._changes.add(pool, spec, everywhere=spec.everywhere, author=author_of(request))
        location = f"/api/v1/pools/{quote(pool, safe='')}/backends/{quote(entry.name, safe='')}"
        return _json(201, _answer(pool, entry.name, outcome), (("location", location),))

    async def delete_backend(self, request: Request, pool: str, name: str) -> Response:
        _no_body(request, "the path names the backend")
        everywhere = _flags(request, ("cluster",)).get("cluster")
        outcome = await self._changes.delete(pool, name, everywhere=everywhere, author=author_of(request))
        return _json(200, _answer(pool, name, outcome))

    async def reload(self, request: Request) -> Response:
        flags = _flags(request, ("dry_run", "discard_live"))
        _no_body(request, "dry_run=1 and discard_live=1 belong in the query")
        result = await self._changes.reload(
            dry_run=flags.get("dry_run", False),
            discard_live=flags.get("discard_live", False),
            author=author_of(request),
        )
        content = msgspec.to_builtins(result)
        if not result.overrides:
            del content["overrides"]
        if result.ok:
            return _json(200, content)
        message = "\n".join(result.problems) or "the configuration was refused"
        return _json(422, {"error": {"code": "reload_refused", "message": message}, **content})

    async def upgrade(self, request: Request) -> Response:
        """Start the installed version, and answer the request when the new version serves."""
        _flags(request, ())
        _no_body(request, "it starts the installed version")
        return _json(200, {"before": __version__, "version": await self._changes.upgrade(author_of(request))})


def author_of(request: Request) -> Author:
    return Author.from_headers(request.headers)


def _answer(pool: str, name: str, outcome: Outcome) -> dict[str, object]:
    answer: dict[str, object] = {"pool": pool, "backend": name}
    if outcome.everywhere:
        answer["cluster"] = True
    if outcome.notes:
        answer["notes"] = outcome.notes
    return answer


def check_change(request: Request, *, with_token: bool) -> None:
    """Raise BadRequestError if the request is not allowed to make a change.

    Only a private Unix socket lets it in without a token, and a tunnel can lead a browser there.
    """
    kind = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if kind != "application/json" and not with_token:
        raise BadRequestError(
            415, "json_required", "a request that changes something has Content-Type: application/json"
        )
    if len(request.body) > BODY_MAX and request.path not in (
        PUSH_PATH,
        SECRETS_PATH,
    ):  # a push has the server's own limit
        raise BadRequestError(413, "body_too_large", f"a body may have at most {BODY_MAX:,} bytes here")


def decoded_body[T](request: Request, kind: type[T], like: str) -> T:
    try:
        return msgspec.json.decode(request.body, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise BadRequestError(400, "bad_body", f"{str(error)[:_MESSAGE_MAX]}; a body looks like {like}") from None


def _no_body(request: Request, instead: str) -> None:
    """Refuse a request with a body.

    Otherwise, the client would believe that the ignored body had an effect. `instead` is advice for the client.
    """
    if request.body.strip() not in (b"", b"{}"):
        raise BadRequestError(400, "bad_body", f"this request has no body: {instead}")


def _flags(request: Request, known: tuple[str, ...]) -> dict[str, bool]:
    """Return the flags in the query. Unknown flags are refused: a mistyped `dry_run` would start a real reload."""
    flags = {}
    for key, value in parse_qsl(request.query, keep_blank_values=True):
        if key not in known or value not in _FLAGS:
            raise BadRequestError(
                400,
                "bad_query",
                f"{shown(f'{key}={value}')} is not known here; the query may have "
                f"{' and '.join(f'{flag}=1' for flag in known)}",
            )
        flags[key] = _FLAGS[value]
    return flags


def _json(status: int, content: object, headers: tuple[tuple[str, str], ...] = ()) -> Response:
    return Response(status, msgspec.json.encode(content) + b"\n", "application/json", headers)
