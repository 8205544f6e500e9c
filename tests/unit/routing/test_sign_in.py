"""The redirect to the page for a login carries the whole requested URL."""

from urllib.parse import parse_qs, urlsplit

import pytest

from balancer.config import model
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.request import parse_request_head
from balancer.routing.sign_in import SignInUrl
from balancer.routing.values import RequestValues


class Client:
    tls_subject = b""


def values(target: str, host: str = "shop.example:8443") -> RequestValues:
    raw = f"GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode()
    head = parse_request_head(raw, model.ListenerLimits())
    return RequestValues(head, ClientView("192.0.2.1", b"https", host.encode()), b"1", Client())


@pytest.mark.parametrize("target", ["/", "/a?b=c&d=e", "/a%20b?x=%26&rd=https://evil.example", "/a//b;c?q=1+1%2B1"])
def test_the_original_url_is_passed_as_a_single_query_parameter(target: str) -> None:
    location = urlsplit(SignInUrl("https://login.example/start?app=shop&rd={url}").fill(values(target)))
    query = parse_qs(location.query.decode(), strict_parsing=True)
    assert query == {"app": ["shop"], "rd": [f"https://shop.example:8443{target}"]}


def test_values_of_the_request_are_escaped_behind_the_question_mark() -> None:
    filled = SignInUrl("/sign_in?rd={scheme}://{host}{target}&id={request_id}").fill(values("/a?b=c&d"))
    assert parse_qs(urlsplit(filled).query) == {b"rd": [b"https://shop.example/a?b=c&d"], b"id": [b"1"]}


def test_the_host_can_depend_on_the_request() -> None:
    assert SignInUrl("https://login.{host}/").fill(values("/")) == b"https://login.shop.example/"
