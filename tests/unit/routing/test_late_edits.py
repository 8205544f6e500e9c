"""CORS and translated URLs together with the configured headers."""

from balancer.config.model import Cors, HeaderEdits, ListenerLimits, Rewrite, RouteHeaders
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.request import parse_request_head
from balancer.protocols.http1.response import parse_response_head
from balancer.routing.backend_urls import BackendUrls
from balancer.routing.cors import CorsFields
from balancer.routing.edits import RouteEdits
from balancer.routing.late_edits import LateEdits, with_late_edits
from balancer.routing.values import RequestValues
from tests.support.samples.requests import NoCertificate

HEAD = parse_request_head(
    b"GET /app/x HTTP/1.1\r\nHost: shop.example\r\nOrigin: https://b.example\r\n\r\n", ListenerLimits()
)
VALUES = RequestValues(HEAD, ClientView("192.0.2.1", b"http", b"shop.example"), b"id", NoCertificate())
URLS = BackendUrls(Rewrite(strip_prefix="/app"), "on", names=dict, serves=lambda *_: False)
CORS = CorsFields(Cors(origins=("https://a.example", "https://b.example")))
ALLOWED = b"\r\nVary: Origin\r\nAccess-Control-Allow-Origin: https://b.example"
PLAIN = parse_response_head(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", b"GET")
MOVED = parse_response_head(b"HTTP/1.1 302 Found\r\nlocation: /a\r\nContent-Length: 0\r\n\r\n", b"GET")


def headers(value: str) -> RouteEdits:
    return RouteEdits.of(RouteHeaders(response=HeaderEdits(set={"X": value})))


def response(edits: RouteEdits | None, lines: bytes = b"") -> bytes:
    assert edits is not None
    assert edits.varying is None
    return b"" if edits.edit_response is None else edits.edit_response(lines)


def test_without_translation_and_cors_nothing_is_added() -> None:
    edits = headers("1")
    assert with_late_edits(edits, None, None) is edits


def test_a_response_without_urls_is_edited_without_the_values_of_the_request() -> None:
    late = with_late_edits(headers("1"), URLS, CORS).varying
    assert isinstance(late, LateEdits)
    assert late.late
    assert response(late.for_response(HEAD, PLAIN)) == b"\r\nX: 1" + ALLOWED
    assert late.for_response(HEAD, MOVED) is None
    assert response(late.for_request(VALUES), b"\r\nLocation: /a") == b"\r\nLocation: /app/a\r\nX: 1" + ALLOWED


def test_configured_values_are_filled_in_before_the_response() -> None:
    late = with_late_edits(headers("{client}"), URLS, CORS).varying
    assert late is not None
    assert not late.late
    assert response(late.for_request(VALUES)) == b"\r\nX: 192.0.2.1" + ALLOWED


def test_a_response_for_all_origins_does_not_name_an_origin() -> None:
    edits = with_late_edits(headers("1"), None, CorsFields(Cors(origins=("*",))))
    assert response(edits) == b"\r\nX: 1\r\nAccess-Control-Allow-Origin: *"


def test_errors_have_the_cors_fields_and_no_translation() -> None:
    late = with_late_edits(headers("1"), URLS, CORS).varying
    assert late is not None
    edit = late.for_request(VALUES).edit_error
    assert edit is not None
    assert edit(b"\r\nLocation: /a") == b"\r\nLocation: /a\r\nX: 1" + ALLOWED


def test_the_changes_for_a_listed_origin_are_made_only_once() -> None:
    late = with_late_edits(headers("1"), None, CORS).varying
    assert isinstance(late, LateEdits)
    assert late.for_response(HEAD, PLAIN) is late.for_response(HEAD, PLAIN)
    assert response(late.for_response(HEAD, PLAIN)) == b"\r\nX: 1" + ALLOWED


def test_an_origin_below_a_wildcard_gets_its_own_fields() -> None:
    late = LateEdits(headers("1"), None, CorsFields(Cors(origins=("https://*.example",))))
    assert response(late.for_response(HEAD, PLAIN)) == b"\r\nX: 1" + ALLOWED


def test_urls_are_translated_on_a_route_without_cors() -> None:
    late = LateEdits(RouteEdits.of(), URLS, None)
    assert late.for_response(HEAD, MOVED) is None
    assert response(late.for_request(VALUES), b"\r\nLocation: /a") == b"\r\nLocation: /app/a"
