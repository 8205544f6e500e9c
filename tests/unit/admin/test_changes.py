"""The requests that change something: their effects, and the answers to refused requests."""

import asyncio
import json
from typing import Any
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from balancer.admin.api import AdminApi
from balancer.admin.changes import (
    NewBackend,
    Outcome,
    OutOfReachError,
    RefusedChangeError,
    ReloadResult,
    UncertainChangeError,
)
from balancer.admin.status import BackendStatus
from balancer.admin.tokens import Tokens
from balancer.config import model
from balancer.transport.api.http_server import Request, Response
from tests.support.daemons.admin_address import Supervisor
from tests.support.running.rows import failing

A = "/api/v1/pools/api/backends/a"
BACKENDS = "/api/v1/pools/api/backends"
RELOAD = "/api/v1/reload"
CONFIG = "/api/v1/config"
JSON = {"content-type": "application/json"}


def ask(
    supervisor: Supervisor,
    method: str,
    target: str,
    body: object = b"",
    *,
    headers: dict[str, str] = JSON,
    token: str | None = None,
) -> tuple[int, Any, Response]:
    """Send a request. Returns the status, the decoded body, and the response itself. If `body` is not bytes, it is sent
    as JSON.
    """
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    request = Request(method, target, "1.1", {"host": "127.0.0.1", **headers}, data)
    response = asyncio.run(AdminApi(supervisor, Tokens(token), frozenset(), supervisor).answer_owner(request))
    assert isinstance(response.body, bytes)
    return response.status, json.loads(response.body), response


def status_of(supervisor: Supervisor, pool: str, name: str) -> BackendStatus:
    (found,) = [one for one in asyncio.run(supervisor.pools()) if one.name == pool]
    (backend,) = [one for one in found.backends if one.name == name]
    return backend


# ---- PATCH


@pytest.mark.parametrize(
    ("body", "weight", "state", "drained"),
    [
        ({"weight": 7}, 7, "up", False),
        ({"weight": 0}, 0, "up", False),
        ({"weight": 65535}, 65535, "up", False),
        ({"state": "drain"}, 3, "draining", True),
        ({"weight": 7, "state": "drain"}, 7, "draining", True),
        ({"state": "active"}, 3, "up", False),
    ],
)
def test_a_patch_changes_only_the_fields_that_it_names(
    body: dict[str, object], weight: int, state: str, drained: bool
) -> None:
    supervisor = Supervisor()
    assert ask(supervisor, "PATCH", A, body)[:2] == (200, {"pool": "api", "backend": "a"})
    backend = status_of(supervisor, "api", "a")
    assert (backend.weight, backend.file_weight, backend.state, backend.drained) == (weight, 3, state, drained)
    assert status_of(supervisor, "api", "b").weight == 1


def test_restoring_the_configured_weight_does_not_end_a_drain() -> None:
    supervisor = Supervisor()
    ask(supervisor, "PATCH", A, {"weight": 7, "state": "drain"})
    assert status_of(supervisor, "api", "a").weight_by == "balancer"
    assert ask(supervisor, "PATCH", A, {"weight": "file"})[0] == 200
    backend = status_of(supervisor, "api", "a")
    assert (backend.weight, backend.weight_by, backend.drained_by) == (3, None, ("balancer",))


@pytest.mark.parametrize(
    ("body", "asked"),
    [
        ({"weight": 7, "cluster": True}, ("api", "a", 7, None)),
        ({"weight": "file", "cluster": True}, ("api", "a", "file", None)),
        ({"state": "drain", "cluster": True}, ("api", "a", None, True)),
        ({"weight": 0, "state": "active", "cluster": True}, ("api", "a", 0, False)),
    ],
)
def test_a_patch_affects_only_this_balancer_unless_it_asks_for_all_balancers(
    body: dict[str, object], asked: object
) -> None:
    supervisor = Supervisor()
    assert ask(supervisor, "PATCH", A, body)[:2] == (200, {"pool": "api", "backend": "a", "cluster": True})
    assert (supervisor.everywhere, len(supervisor.live)) == ([asked], 0)
    ask(supervisor, "PATCH", A, {"weight": 7, "cluster": False})
    assert len(supervisor.everywhere) == len(supervisor.live) == 1


def test_the_answer_contains_notes_for_the_operator() -> None:
    supervisor = Supervisor()
    supervisor.notes = ["here it stays drained"]
    _, answer, _ = ask(supervisor, "PATCH", A, {"state": "active", "cluster": True})
    assert answer["notes"] == ["here it stays drained"]


@pytest.mark.parametrize(
    ("fault", "status", "code"),
    [
        (RefusedChangeError("say --cluster"), 409, "refused"),
        (OutOfReachError("nothing was changed"), 503, "out_of_reach"),
        (UncertainChangeError("nobody knows"), 504, "outcome_unknown"),
    ],
)
def test_a_refused_change_is_answered_with_its_reason(fault: Exception, status: int, code: str) -> None:
    supervisor = Supervisor()
    supervisor.fault = fault
    found, answer, _ = ask(supervisor, "PATCH", A, {"state": "drain", "cluster": True})
    assert (found, answer) == (status, {"error": {"code": code, "message": str(fault)}})


def test_the_state_active_ends_a_drain_and_keeps_the_weight() -> None:
    supervisor = Supervisor()
    ask(supervisor, "PATCH", A, {"weight": 7, "state": "drain"})
    ask(supervisor, "PATCH", A, {"state": "active"})
    backend = status_of(supervisor, "api", "a")
    assert (backend.weight, backend.state) == (7, "up")


def test_names_in_a_path_are_percent_encoded() -> None:
    supervisor = Supervisor()
    path = f"/api/v1/pools/{quote('odd/[pool]', safe='')}/backends/{quote('127.0.0.1:9001', safe='')}"
    assert ask(supervisor, "PATCH", path, {"weight": 2})[0] == 200
    assert status_of(supervisor, "odd/[pool]", "127.0.0.1:9001").weight == 2


@pytest.mark.parametrize(
    ("body", "told"),
    [
        ({}, "nothing to change"),
        ({"wieght": 3}, "unknown field `wieght`"),
        ({"weight": -1}, ">= 0"),
        ({"weight": 65536}, "<= 65535"),
        ({"weight": "3"}, "Invalid enum value '3'"),
        ({"weight": 3, "cluster": 1}, "got `int`"),
        ({"weight": 3, "everywhere": True}, "unknown field `everywhere`"),
        ({"cluster": True}, "nothing to change"),
        ({"weight": None}, "got `null`"),
        ({"weight": True}, "got `bool`"),
        ({"weight": 1.5}, "got `float`"),
        ({"state": "drained"}, "'drained'"),
        ({"state": "x" * 60_000}, "a body looks like"),
        ([], "got `array`"),
        (b"", "truncated"),
        (b"{", "truncated"),
        (b"\xff", "malformed"),
        (b'{"state":"\xff"}', "utf-8"),
        (b'{"weight":3}{"weight":4}', "trailing"),
        (b"[" * 60_000, "got `array`"),
        (b'{"weight":' + b"[" * 60_000, "got `array`"),
    ],
)
def test_the_error_for_a_wrong_body_shows_a_correct_body(body: object, told: str) -> None:
    supervisor = Supervisor()
    status, answer, _ = ask(supervisor, "PATCH", A, body)
    assert (status, answer["error"]["code"]) == (400, "bad_body")
    assert told.lower() in answer["error"]["message"].lower()
    assert '{"weight": 3, "state": "drain"}' in answer["error"]["message"]
    assert len(answer["error"]["message"]) < 500
    assert not supervisor.live


@given(st.binary(max_size=200))
def test_any_body_is_accepted_or_refused_as_invalid(body: bytes) -> None:
    for method, path in (("PATCH", A), ("POST", BACKENDS)):
        assert ask(Supervisor(), method, path, body)[0] in (200, 201, 400)


def test_the_size_of_a_body_is_limited() -> None:
    supervisor = Supervisor()
    assert ask(supervisor, "PATCH", A, b'{"weight": 7}' + b" " * (64 * 1024 - 13))[0] == 200
    status, answer, _ = ask(supervisor, "PATCH", A, b'{"weight": 8}' + b" " * (64 * 1024 - 12))
    assert (status, answer["error"]["code"]) == (413, "body_too_large")
    assert status_of(supervisor, "api", "a").weight == 7


@pytest.mark.parametrize(
    ("path", "code", "told"),
    [
        ("/api/v1/pools/apo/backends/a", "unknown_pool", "no pool `apo`; there are: `api`, `odd/[pool]`"),
        ("/api/v1/pools/api/backends/c", "unknown_backend", "no backend `c` in pool `api`; there are: `a`, `b`"),
        ("/api/v1/pools//backends/", "unknown_pool", "no pool ``"),
        ("/api/v1/pools/api/backends/%0A%1B[1m", "unknown_backend", "`\\n\\x1b[1m`"),
        ("/api/v1/pools/api/backends/%FF", "not_found", "unknown path"),
        ("/api/v1/pools/api/backends/a/", "not_found", "unknown path"),
        ("/api/v1/pools/odd/[pool]/backends/x", "not_found", "unknown path"),
    ],
)
def test_the_error_for_an_unknown_name_lists_the_known_names(path: str, code: str, told: str) -> None:
    status, answer, _ = ask(Supervisor(), "PATCH", path, {"weight": 2})
    assert (status, answer["error"]["code"]) == (404, code)
    assert told in answer["error"]["message"]


# ---- POST and DELETE of backends


def test_an_added_backend_exists_until_it_is_deleted() -> None:
    supervisor = Supervisor()
    body = {"address": "10.0.0.7:80", "name": "c/d", "weight": 4, "max_connections": 9, "backup": True}
    status, answer, response = ask(supervisor, "POST", BACKENDS, body)
    assert (status, answer) == (201, {"pool": "api", "backend": "c/d"})
    location = dict(response.headers)["location"]
    assert location == "/api/v1/pools/api/backends/c%2Fd"
    backend = status_of(supervisor, "api", "c/d")
    assert (backend.address, backend.source, backend.weight, backend.file_weight) == ("10.0.0.7:80", "api", 4, None)
    assert (backend.max_connections, backend.backup) == (9, True)
    assert ask(supervisor, "PATCH", location, {"weight": 5})[0] == 200
    assert ask(supervisor, "DELETE", location)[:2] == (200, {"pool": "api", "backend": "c/d"})
    assert ask(supervisor, "DELETE", location)[0] == 404


def test_a_backend_without_a_name_is_named_after_its_address() -> None:
    supervisor = Supervisor()
    assert ask(supervisor, "POST", BACKENDS, {"address": "App.Example.com:80"})[1]["backend"] == "App.Example.com:80"
    assert status_of(supervisor, "api", "App.Example.com:80").address == "app.example.com:80"


@pytest.mark.parametrize(
    ("body", "told"),
    [
        ({}, "`address`"),
        ({"address": "10.0.0.7"}, "has no port"),
        ({"address": "http://10.0.0.7:80"}, "is a URL"),
        ({"address": "10.0.0.7:80", "name": "a b"}, "cannot be a name"),
        ({"address": "10.0.0.7:80", "name": ""}, "cannot be a name"),
        ({"address": "10.0.0.7:80", "max_connections": 0}, ">= 1"),
        ({"address": "10.0.0.7:80", "port": 80}, "unknown field `port`"),
        ({"address": "unix:"}, "needs a path"),
        ({"address": "unix:here.sock"}, "the/whole/path"),
        ({"address": "unix:/run/\n"}, "control character"),
        ({"address": "unix:/" + "x" * 107}, "at most 107 bytes"),
    ],
)
def test_an_added_backend_must_follow_the_rules_of_the_configuration_file(body: dict[str, object], told: str) -> None:
    supervisor = Supervisor()
    status, answer, _ = ask(supervisor, "POST", BACKENDS, body)
    assert (status, answer["error"]["code"]) == (400, "bad_body")
    assert told in answer["error"]["message"]
    assert not supervisor.live


def test_an_added_backend_has_the_same_defaults_as_a_backend_in_the_file() -> None:
    assert NewBackend(address="[::1]:80").entry() == model.Backend(name="[::1]:80", host="::1", port=80)
    assert NewBackend(address="unix:/run/s").entry() == model.Backend(name="unix:/run/s", path="/run/s")


def test_adding_a_duplicate_name_or_deleting_a_backend_of_the_file_is_refused() -> None:
    supervisor = Supervisor()
    for method, path, body, told in (
        ("POST", BACKENDS, {"address": "10.0.0.7:80", "name": "a"}, "another name"),
        ("DELETE", A, b"", "drain it"),
    ):
        status, answer, _ = ask(supervisor, method, path, body)
        assert (status, answer["error"]["code"]) == (409, "refused")
        assert told in answer["error"]["message"]


# ---- reload and config


@pytest.mark.parametrize(
    ("query", "dry_run", "discard_live"),
    [
        ("", False, False),
        ("?dry_run=1", True, False),
        ("?discard_live=1", False, True),
        ("?dry_run=1&discard_live=1", True, True),
        ("?dry_run=0", False, False),
    ],
)
def test_a_reload_is_answered_with_the_changes(query: str, dry_run: bool, discard_live: bool) -> None:
    supervisor = Supervisor()
    status, answer, _ = ask(supervisor, "POST", RELOAD + query)
    assert (status, answer) == (200, {"ok": True, "generation": 2, "changes": ["pool api: +1 backend"], "problems": []})
    assert supervisor.reloads == [(dry_run, discard_live)]


def test_a_refused_reload_is_answered_with_every_problem() -> None:
    supervisor = Supervisor()
    problems = ["b.yaml:3:1: pools: is wrong", "b.yaml:4:1: routes: is wrong"]
    supervisor.result = ReloadResult(False, 1, [], problems)
    status, answer, _ = ask(supervisor, "POST", RELOAD)
    assert status == 422
    assert answer == {
        "error": {"code": "reload_refused", "message": "\n".join(problems)},
        "ok": False,
        "generation": 1,
        "changes": [],
        "problems": problems,
    }


@pytest.mark.parametrize("query", ["?dryrun=1", "?dry_run=yes", "?dry_run=", "?dry_run", "?discard_live=1&x=1"])
def test_a_query_parameter_with_a_typing_error_does_not_start_a_reload(query: str) -> None:
    supervisor = Supervisor()
    status, answer, _ = ask(supervisor, "POST", RELOAD + query)
    assert (status, answer["error"]["code"]) == (400, "bad_query")
    assert "dry_run=1 and discard_live=1" in answer["error"]["message"]
    assert supervisor.reloads == []


@pytest.mark.parametrize(("method", "path"), [("POST", RELOAD), ("DELETE", A)])
def test_a_body_is_refused_if_the_request_must_not_have_a_body(method: str, path: str) -> None:
    supervisor = Supervisor()
    status, answer, _ = ask(supervisor, method, path, {"dry_run": True})
    assert (status, answer["error"]["code"]) == (400, "bad_body")
    assert supervisor.reloads == []


def test_the_config_answer_lists_differences_from_the_file() -> None:
    supervisor = Supervisor()
    assert ask(supervisor, "GET", CONFIG)[:2] == (200, {"generation": 1, "differs": []})
    ask(supervisor, "PATCH", A, {"weight": 7})
    differs = ["pool api: backend a: live weight 7 instead of 3"]
    assert ask(supervisor, "GET", CONFIG)[1]["differs"] == differs


@pytest.mark.parametrize(("everywhere", "query"), [(None, ""), (True, "?cluster=1"), (False, "?cluster=0")])
def test_a_backend_is_added_and_deleted_in_the_given_scope(everywhere: bool | None, query: str) -> None:
    scopes = []

    async def record(*_: object, everywhere: bool | None, **__: object) -> Outcome:
        scopes.append(everywhere)
        return Outcome()

    supervisor = Supervisor()
    vars(supervisor).update(add=record, delete=record)
    scope = {} if everywhere is None else {"cluster": everywhere}
    assert ask(supervisor, "POST", "/api/v1/pools/api/backends", {"address": "10.0.0.7:80", **scope})[0] == 201
    assert ask(supervisor, "DELETE", A + query)[0] == 200
    assert scopes == [everywhere] * 2


def test_a_change_that_is_impossible_now_is_answered_with_409() -> None:
    class Busy(Supervisor):
        async def reload(self, **_options: object) -> ReloadResult:
            raise RefusedChangeError("the daemon is stopping")

    status, answer, _ = ask(Busy(), "POST", RELOAD)
    assert (status, answer) == (409, {"error": {"code": "refused", "message": "the daemon is stopping"}})


# ---- which requests may change something

CHANGING = [("PATCH", A), ("DELETE", A), ("POST", BACKENDS), ("POST", RELOAD)]
BODIES: dict[tuple[str, str], bytes] = {
    ("PATCH", A): b'{"weight": 7}',
    ("POST", BACKENDS): b'{"address": "10.0.0.7:80"}',
}


@pytest.mark.parametrize(
    ("path", "allow"),
    [(A, "PATCH, DELETE"), (BACKENDS, "POST"), (RELOAD, "POST"), (CONFIG, "GET, HEAD"), ("/metrics", "GET, HEAD")],
)
def test_the_error_for_a_wrong_method_lists_the_allowed_methods(path: str, allow: str) -> None:
    for method in {"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"} - set(allow.split(", ")):
        supervisor = Supervisor()
        status, answer, response = ask(supervisor, method, path, b'{"weight": 7}')
        assert (status, answer["error"]["code"]) == (405, "method_not_allowed")
        assert dict(response.headers)["allow"] == allow
        assert not supervisor.live
        assert not supervisor.reloads


@pytest.mark.parametrize(("method", "path"), CHANGING)
def test_web_forms_cannot_change_anything_even_at_a_socket_that_needs_no_token(method: str, path: str) -> None:
    def check(row: tuple[str | None, bool]) -> None:
        kind, taken = row
        supervisor = Supervisor()
        headers = {} if kind is None else {"content-type": kind}
        status, answer, _ = ask(supervisor, method, path, BODIES.get((method, path), b""), headers=headers)
        if taken:
            assert status != 415
        else:
            assert (status, answer["error"]["code"]) == (415, "json_required")
            assert not supervisor.live
            assert not supervisor.reloads

    rows = [
        (None, False),
        ("text/plain", False),
        ("application/x-www-form-urlencoded", False),
        ("multipart/form-data; boundary=application/json", False),
        ("text/plain; application/json", False),
        ("text/plain, application/json", False),
        ("application/json", True),
        ("Application/JSON; charset=utf-8", True),
    ]
    assert failing(check, rows) == []


@pytest.mark.parametrize(("method", "path"), CHANGING)
def test_a_configured_token_is_required_for_changes(method: str, path: str) -> None:
    body = BODIES.get((method, path), b"")
    supervisor = Supervisor()
    status, answer, _ = ask(supervisor, method, path, body, token="s3cret")
    assert (status, answer["error"]["code"]) == (401, "token_required")
    assert not supervisor.live
    assert not supervisor.reloads
    good = {"authorization": "Bearer s3cret"}
    assert ask(supervisor, method, path, body, token="s3cret", headers=good)[0] not in (401, 415)


@pytest.mark.parametrize(("method", "path"), CHANGING)
def test_requests_with_an_unknown_host_name_change_nothing(method: str, path: str) -> None:
    supervisor = Supervisor()
    headers = {"host": "evil.example.com", **JSON}
    status, answer, _ = ask(supervisor, method, path, BODIES.get((method, path), b""), headers=headers)
    assert (status, answer["error"]["code"]) == (403, "host_refused")
    assert not supervisor.live
    assert not supervisor.reloads
