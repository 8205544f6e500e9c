"""Explanations of `jwt` and `oidc`."""

import pytest

from balancer.cli.explanation_lines import lines_of
from balancer.config.load import load
from balancer.diagnosis.explaining.explanation import Explanation
from balancer.diagnosis.explaining.question import Question, checked
from balancer.diagnosis.explaining.way import explain

FILE = b"""
listeners:
  web:
    bind: "0.0.0.0:80"
    jwt: {issuer: "https://id.example", audiences: shop, from_cookie: token, headers: {X-User: sub}}
routes:
  - {name: boss, match: {values: {"{user}": boss}}, pool: app}
  - {name: api, match: {path: /api}, pool: app, headers: {request: {set: {X-Plan: "{claim.plan}"}}}}
  - {name: open, match: {path: /open}, pool: app, jwt: off}
  - {name: inner, match: {path: /inner}, pool: app, allow: 127.0.0.1, satisfy: any}
  - name: wiki
    match: {hosts: [wiki], path: /}
    pool: app
    oidc: {issuer: "https://id.example", client_id: wiki, client_secret: hunter2, groups: staff}
pools: {app: {backends: ["127.0.0.1:1"]}}
"""
CONFIG = load(FILE, "test.yaml", {}).config


def explained(url: str, *headers: str, user: str | None = None) -> Explanation:
    found = explain(CONFIG, checked(Question(url=f"http://{url}", headers=headers, user=user)), None)
    assert "hunter2" not in text_of(found)
    return found


def text_of(found: Explanation) -> str:
    return " ".join(" ".join(lines_of(found)).split())


def test_a_request_without_a_login_is_refused() -> None:
    for url in ("a/api", "wiki/", "a/nowhere"):
        assert "token_required" in text_of(explained(url))
    assert "redirected there" in text_of(explained("wiki/"))
    assert explained("a/inner").gates[-1].verdict == "skipped"


def test_a_token_or_a_user_is_assumed_to_be_valid() -> None:
    for field in ("Authorization: Bearer hunter2", "Cookie: token=hunter2"):
        text = text_of(explained("a/api", field))
        assert "X-User: (the claim sub)" in text
        assert "X-Plan: (the claim plan)" in text
    assert "X-Forwarded-Email: (the claim email)" in text_of(explained("wiki/", user="alice"))


def test_conditions_do_not_see_an_invented_name() -> None:
    assert explained("a/open", user="boss").route == "boss"
    assert explained("a/open", "Authorization: Basic Ym9zczo=").route == "open"


def test_an_open_route_removes_forged_fields() -> None:
    changes = explained("a/open", "X-User: root", "X-Plan: gold").request_fields
    assert {each.name for each in changes if each.action == "remove"} == {"X-User", "X-Plan"}


def test_callback_and_logout_come_before_the_routes_of_their_hosts() -> None:
    assert "completes a login" in text_of(explained("wiki/oauth2/callback?code=1"))
    assert "ends the session" in text_of(explained("wiki/oauth2/logout"))
    assert "ends the session" not in text_of(explained("a/oauth2/logout"))


def test_an_earlier_route_for_a_whole_host_keeps_the_callback() -> None:
    file = FILE.replace(b"{path: /open}", b"{hosts: [id]}").replace(b"hosts: [wiki], ", b"")
    question = checked(Question(url="http://id/oauth2/callback"))
    assert explain(load(file, "test.yaml", {}).config, question, None).route == "open"


@pytest.mark.parametrize(
    ("edits", "changes"),
    [
        (b"", ["add private"]),
        (b"default: {Cache-Control: max-age=9}", ["default max-age=9", "add private"]),
        (b"default: {Cache-Control: public}", ["default public"]),
        (b"add: {Cache-Control: max-age=9}", ["add max-age=9, private"]),
        (b"set: {Cache-Control: max-age=9}", ["set max-age=9, private"]),
    ],
)
def test_the_cache_control_of_a_private_route(edits: bytes, changes: list[str]) -> None:
    file = FILE.replace(b"name: wiki\n", b"name: wiki\n    headers: {response: {%b}}\n" % edits)
    found = explain(load(file, "test.yaml", {}).config, checked(Question(url="http://wiki/", user="alice")), None)
    assert [f"{each.action} {each.value}" for each in found.response_fields] == changes
