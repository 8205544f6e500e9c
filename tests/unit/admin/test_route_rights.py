"""What the admin API does with the certificate of a caller."""

import asyncio
import json

import pytest

from balancer.admin.api import AdminApi, json_response, reading
from balancer.admin.change_requests import author_of
from balancer.admin.tokens import Tokens, TrustedRequest
from balancer.credentials.rights import NamedCredential, Right
from balancer.transport.api.http_message import Client, Request, Response
from tests.support.daemons.admin_address import Supervisor

RESTRICTIONS = "/api/v1/restrictions"


class Revocations:
    def __init__(self, *, is_loaded: bool = True) -> None:
        self.is_loaded = is_loaded

    def is_revoked(self, credential: NamedCredential) -> bool:
        return credential.name == "fired"


async def describe(request: Request) -> Response:
    return json_response({"by": author_of(request).by, "sees_values": isinstance(request, TrustedRequest)})


def ask(
    credential: NamedCredential, method: str, path: str, *, is_loaded: bool = True, **headers: str
) -> tuple[int, dict]:
    supervisor = Supervisor()
    further = {RESTRICTIONS: {"POST": describe}, "/api/v1/unlisted": reading(describe)}
    api = AdminApi(
        supervisor, Tokens("s3cret"), frozenset(), supervisor, further, revocations=Revocations(is_loaded=is_loaded)
    )
    fields = {"host": "localhost", "content-type": "application/json"} | headers
    client = Client("192.0.2.1", credential.name, credential=credential)
    answer = asyncio.run(api(Request(method, path, "1.1", fields, client=client)))
    return answer.status, json.loads(answer.body) if answer.content_type == "application/json" else {}


def named(name: str, *rights: Right) -> NamedCredential:
    return NamedCredential(name, frozenset(rights))


@pytest.mark.parametrize(
    ("stated", "recorded"), [("", "ci"), ("alice@laptop", "ci (alice@laptop)"), ("x" * 500, f"ci ({'x' * 95})")]
)
def test_the_author_begins_with_the_name_in_the_certificate(stated: str, recorded: str) -> None:
    _, answer = ask(named("ci", Right.DEPLOY), "POST", RESTRICTIONS, **{"balancer-author": stated})
    assert answer["by"] == recorded


def test_only_who_may_push_sees_values_of_the_configuration() -> None:
    assert not ask(named("ci", Right.DEPLOY), "POST", RESTRICTIONS)[1]["sees_values"]
    assert ask(named("ci", Right.DEPLOY, Right.PUSH), "POST", RESTRICTIONS)[1]["sees_values"]


def test_a_refusal_names_the_missing_right() -> None:
    status, answer = ask(named("root", Right.STATUS), "POST", RESTRICTIONS)
    assert (status, answer["error"]["code"]) == (403, "not_allowed")
    assert "--may deploy" in answer["error"]["message"]


def test_a_route_without_a_right_needs_the_admin_token() -> None:
    assert ask(named("ci", Right.ADMIN), "GET", "/api/v1/unlisted")[0] == 403
    assert ask(named("ci"), "GET", "/api/v1/unlisted", authorization="Bearer s3cret")[0] == 200


def test_a_revoked_certificate_gets_only_the_probes() -> None:
    assert ask(named("fired", Right.ADMIN), "GET", "/api/v1/status")[1]["error"]["code"] == "revoked"
    assert ask(named("fired", Right.ADMIN), "GET", "/livez")[0] == 200


def test_no_certificate_is_accepted_before_the_revocations_are_known() -> None:
    assert ask(named("ci", Right.ADMIN), "GET", "/api/v1/status", is_loaded=False)[0] == 503


def test_a_web_page_cannot_use_the_certificate_of_a_browser() -> None:
    assert ask(named("ci", Right.ADMIN), "POST", RESTRICTIONS, **{"content-type": "text/plain"})[0] == 415
