"""The translation of URLs in the responses of backends."""

from typing import Literal

import pytest

from balancer.config.model import ListenerLimits, Rewrite
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.request import parse_request_head
from balancer.routing.backend_urls import BackendUrls, Name
from balancer.routing.values import RequestValues
from tests.support.samples.requests import NoCertificate

APP = Rewrite(strip_prefix="/app")
SERVED = (b"/", b"/home")
OWN = Name(by_https=False, of_site=False)


def translated(
    line: str,
    rewrite: Rewrite | None = APP,
    mode: Literal["auto", "on", "https"] = "auto",
    *,
    scheme: str = "https",
    target: str = "/app/x",
) -> str:
    """Translate a header line for a client of https://shop.example. The pool sends app:9001 or www.example as Host."""
    urls = BackendUrls(
        rewrite,
        mode,
        names=lambda: {b"www.example": Name(False, True), b"app:9001": OWN, b"secure:9443": Name(True, False)},
        serves=lambda _, path: path in SERVED,
    )
    head = parse_request_head(f"GET {target} HTTP/1.1\r\nHost: shop.example\r\n\r\n".encode(), ListenerLimits())
    view = ClientView("192.0.2.1", scheme.encode(), b"shop.example")
    changed = urls.apply(f"\r\n{line}\r\nA: /x".encode(), RequestValues(head, view, b"id", NoCertificate()))
    assert changed.endswith(b"\r\nA: /x")
    return changed.decode()[2:-7]


@pytest.mark.parametrize(
    ("sent", "auto", "always"),
    [
        ("/login", "/app/login", "/app/login"),
        ("/login?to=/app#x", "/app/login?to=/app#x", "/app/login?to=/app#x"),
        ("/app", "/app", "/app"),
        ("/app/login", "/app/login", "/app/login"),
        ("/app?a", "/app?a", "/app?a"),
        ("/apple", "/app/apple", "/app/apple"),
        ("/home", "/home", "/app/home"),
        ("/", "/", "/app/"),
        ("login", "login", "login"),
        ("../login", "../login", "../login"),
        ("?a=/b", "?a=/b", "?a=/b"),
        ("", "", ""),
        ("https://shop.example/login", "https://shop.example/app/login", "https://shop.example/app/login"),
        ("http://shop.example:80/login", "http://shop.example:80/app/login", "http://shop.example:80/app/login"),
        ("https://shop.example/app/a", "https://shop.example/app/a", "https://shop.example/app/a"),
        ("//shop.example/login", "//shop.example/app/login", "//shop.example/app/login"),
        ("https://shop.example:444/login", "https://shop.example:444/login", "https://shop.example:444/login"),
        ("https://other.example/login", "https://other.example/login", "https://other.example/login"),
        ("mailto:a@b", "mailto:a@b", "mailto:a@b"),
        # The name of the backend: its paths are never those of another application.
        ("http://app:9001/home", "/app/home", "/app/home"),
        ("https://APP:9001/home", "/app/home", "/app/home"),
        ("//app:9001/home", "/app/home", "/app/home"),
        ("http://app:9001", "/app", "/app"),
        ("http://app:9001?a", "/app?a", "/app?a"),
        ("http://app:9001/app/home", "/app/home", "/app/home"),
        ("http://app:9002/home", "http://app:9002/home", "http://app:9002/home"),
        ("http://user@app:9001/home", "http://user@app:9001/home", "http://user@app:9001/home"),
        ("https://www.example/a", "/app/a", "/app/a"),
        ("http://www.example:80/a", "/app/a", "/app/a"),
    ],
)
def test_the_prefix_and_the_host_of_a_redirect_are_translated(sent: str, auto: str, always: str) -> None:
    assert translated(f"Location: {sent}") == f"Location: {auto}"
    assert translated(f"location: {sent}", mode="on") == f"location: {always}"


@pytest.mark.parametrize("path", ["//evil.example", r"/\evil.example", "/\t/evil.example", r"\evil.example"])
def test_a_translated_redirect_stays_on_the_host_of_the_client(path: str) -> None:
    assert translated(f"Location: http://app:9001{path}", None) in (
        "Location: /evil.example",
        f"Location: http://app:9001{path}",  # a browser ends the host at a backslash, too
    )


def test_a_redirect_to_https_is_not_changed() -> None:
    for url in ("https://app:9001/login", "https://www.example/app/x"):
        assert translated(f"Location: {url}", scheme="http") == f"Location: {url}"
    # This backend is reached by https, so `https` in its URL does not mean that clients use https, too.
    assert translated("Location: https://secure:9443/login", scheme="http") == "Location: /app/login"


@pytest.mark.parametrize("scheme", ["http", "https"])  # the proxy in front may not report the scheme
def test_redirects_of_an_application_without_https_lead_to_https(scheme: str) -> None:
    urls = {
        "http://shop.example/home": "https://shop.example/home",
        "http://shop.example:80": "https://shop.example",
        "https://shop.example/home": "https://shop.example/home",
        "//shop.example/home": "//shop.example/home",
        "http://other.example/home": "http://other.example/home",
        "/home": "/home",
    }
    for sent, right in urls.items():
        assert translated(f"Location: {sent}", None, "https", scheme=scheme) == f"Location: {right}"


def test_a_redirect_to_the_canonical_host_does_not_become_a_redirect_loop() -> None:
    assert translated("Location: https://www.example/x", None, target="/x") == "Location: https://www.example/x"
    assert translated("Location: https://www.example/y", None, target="/x") == "Location: /y"
    assert translated("Location: http://app:9001/x", None, target="/x") == "Location: /x"


def test_a_replaced_prefix_is_put_back() -> None:
    other = Rewrite(strip_prefix="/app", replace_prefix="/v2")
    assert translated("Location: /v2/login", other) == "Location: /app/login"
    assert translated("Location: /v2", other) == "Location: /app"
    assert translated("Location: /login", other, "on") == "Location: /login"
    below = Rewrite(strip_prefix="/api", replace_prefix="/api/v2")
    assert translated("Location: /api/v2/items", below) == "Location: /api/items"
    assert translated("Location: /api/items", below) == "Location: /api/items"
    above = Rewrite(strip_prefix="/api/v1", replace_prefix="/api")
    assert translated("Location: /api/items", above) == "Location: /api/v1/items"
    assert translated("Location: /api/v1/items", above) == "Location: /api/v1/items"
    added = Rewrite(strip_prefix="/", replace_prefix="/v2")
    assert translated("Location: /v2/login", added) == "Location: /login"
    assert translated("Location: /login", added, "on") == "Location: /login"


def test_content_location_and_refresh_are_translated_like_location() -> None:
    assert translated("Content-Location: /a.html") == "Content-Location: /app/a.html"
    assert translated("Refresh: 5; url=/login") == "Refresh: 5; url=/app/login"
    assert translated("Refresh: 0;URL='http://app:9001/login'") == "Refresh: 0;URL='/app/login'"
    assert translated("Refresh: 5") == "Refresh: 5"


@pytest.mark.parametrize(
    ("sent", "auto", "always"),
    [
        ("a=b; Path=/", "a=b; Path=/", "a=b; Path=/app/"),
        ("a=b; path=/login; Secure", "a=b; path=/app/login; Secure", "a=b; path=/app/login; Secure"),
        ("a=b; Path=/app", "a=b; Path=/app", "a=b; Path=/app"),
        ("a=b; Path=/home", "a=b; Path=/home", "a=b; Path=/app/home"),
        ("a=/path=/x", "a=/path=/x", "a=/path=/x"),
        ("__Host-a=b; Path=/; Secure", "__Host-a=b; Path=/; Secure", "__Host-a=b; Path=/; Secure"),
        ("a=b; Domain=app; Path=/app", "a=b; Path=/app", "a=b; Path=/app"),
        ("a=b; Domain=.www.example", "a=b", "a=b"),
        ("a=b; Domain=example", "a=b; Domain=example", "a=b; Domain=example"),  # shop.example gets it, too
        ("a=b; Domain=other.test", "a=b; Domain=other.test", "a=b; Domain=other.test"),
    ],
)
def test_the_path_and_the_domain_of_a_cookie_are_translated(sent: str, auto: str, always: str) -> None:
    assert translated(f"Set-Cookie: {sent}") == f"Set-Cookie: {auto}"
    assert translated(f"Set-Cookie: {sent}", mode="on") == f"Set-Cookie: {always}"


def test_only_the_first_url_of_refresh_is_translated() -> None:
    assert translated("Refresh: 0; url='/a'; url=/b") == "Refresh: 0; url='/app/a'; url=/b"
