"""The CORS fields of responses and of answers to preflight requests."""

import pytest

from balancer.config.model import Cors, ListenerLimits
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.request import parse_request_head
from balancer.routing.cors import AllowedOrigins, CorsFields, PreflightFields, requested_method

APP = "https://app.example"


def head(*fields: str, method: str = "GET") -> RequestHead:
    lines = "".join(f"{field}\r\n" for field in ("Host: api.example", *fields))
    return parse_request_head(f"{method} / HTTP/1.1\r\n{lines}\r\n".encode(), ListenerLimits())


def fields(cors: Cors, lines: bytes, *request: str) -> list[str]:
    """The lines of a response after the change."""
    return CorsFields(cors).for_head(head(*request)).apply(lines).decode().split("\r\n")[1:]


@pytest.mark.parametrize(
    ("allowed", "origin", "right"),
    [
        (APP, APP, True),
        (APP, APP + ":8443", False),
        (APP, "http://app.example", False),
        (APP, "https://APP.example", False),  # browsers send the host in lower case
        (APP, APP + ".evil.example", False),
        ("https://*.example", "https://a.b.example", True),
        ("https://*.example", "https://example", False),
        ("https://*.example", "https://.example", False),
        ("https://*.example", "https://evilexample", False),
        ("https://*.example", "http://a.example", False),
        ("https://*.example", "https://a.example:444", False),
        ("https://*.example", "https://a.example.evil", False),
        ("https://*.example", "https://evil/a.example", False),
        ("https://*.example", "https://evil#.example", False),
        ("https://*.example:444", "https://a.example:444", True),
        ("*.example", "http://a.example", True),
        ("*.example", "https://a.example", True),
        ("*.example", "ftp://a.example", False),
        ("*.example", "https://" + "a" * 284 + ".example", True),  # 300 bytes
        ("*.example", "https://" + "a" * 285 + ".example", False),
        ("*.example", "null", False),
    ],
)
def test_an_origin_is_compared_as_a_whole(allowed: str, origin: str, right: bool) -> None:
    expected = origin.encode() if right else b""
    assert AllowedOrigins((allowed, "https://other.test")).allowed(head("Origin: " + origin)) == expected


def test_a_field_with_two_origins_is_not_accepted() -> None:
    assert AllowedOrigins((APP,)).allowed(head("Origin: " + APP, "Origin: " + APP)) == b""


def test_a_single_allowed_origin_is_sent_even_if_the_request_has_no_origin() -> None:
    allow = "Access-Control-Allow-Origin: " + APP
    assert fields(Cors(origins=(APP,)), b"") == ["Vary: Origin", allow]
    assert fields(Cors(origins=(APP, "https://b.example")), b"") == ["Vary: Origin"]
    assert CorsFields(Cors(origins=(APP,))).unknown.apply(b"").decode().split("\r\n")[1:] == ["Vary: Origin", allow]


def test_only_allowed_origins_get_the_fields_for_credentials_and_exposed_headers() -> None:
    cors = Cors(origins=(APP,), credentials=True, expose=("X-A", "X-B"))
    assert fields(cors, b"\r\nA: 1", "Origin: " + APP) == [
        "A: 1",
        "Vary: Origin",
        "Access-Control-Allow-Origin: " + APP,
        "Access-Control-Allow-Credentials: true",
        "Access-Control-Expose-Headers: X-A, X-B",
    ]
    assert fields(cors, b"\r\nA: 1", "Origin: https://evil.example") == ["A: 1", "Vary: Origin"]


def test_a_response_for_all_origins_does_not_depend_on_the_request() -> None:
    editor = CorsFields(Cors(origins=("*",)))
    assert not editor.varies
    assert (
        editor.unknown.apply(b"\r\naccess-control-allow-ORIGIN: x\r\nA: 1")
        == b"\r\nA: 1\r\nAccess-Control-Allow-Origin: *"
    )


@pytest.mark.parametrize(
    ("received", "sent"),
    [
        ([], ["Vary: Origin"]),
        (["Vary: Accept"], ["Vary: Accept, Origin"]),
        (["Vary: Accept", "vary: Cookie", "A: 1"], ["Vary: Accept", "vary: Cookie, Origin", "A: 1"]),
        (["vary: origin"], ["vary: origin"]),
        (["Vary: Accept,Origin", "Vary: A"], ["Vary: Accept,Origin", "Vary: A"]),
        (["Vary: *"], ["Vary: *"]),
        (["Vary:"], ["Vary: Origin"]),
        (["Vary: X-Origin"], ["Vary: X-Origin, Origin"]),
    ],
)
def test_the_vary_field_lists_origin_exactly_once(received: list[str], sent: list[str]) -> None:
    lines = "".join("\r\n" + line for line in received).encode()
    assert fields(Cors(origins=(APP,)), lines, "Origin: https://evil.example") == sent


def preflight(cors: Cors, *request: str) -> list[str]:
    asked = ("Origin: " + APP, "Access-Control-Request-Method: PUT", *request)
    return PreflightFields(cors).for_head(head(*asked, method="OPTIONS")).apply(b"").decode().split("\r\n")[1:]


def test_a_preflight_request_gets_the_configured_methods_and_headers() -> None:
    cors = Cors(origins=("*",), methods=("GET", "PUT"), headers=("X-A",), expose=("X-B",), max_age=None)
    assert preflight(cors, "Access-Control-Request-Headers: x-c") == [
        "Access-Control-Allow-Origin: *",
        "Access-Control-Allow-Methods: GET, PUT",
        "Access-Control-Allow-Headers: X-A",
        "Access-Control-Max-Age: 0",
    ]


def test_a_preflight_request_gets_the_requested_headers_if_all_are_allowed() -> None:
    cors = Cors(origins=(APP,), headers=("*",), credentials=True)
    assert preflight(cors, "Access-Control-Request-Headers: authorization,x-a") == [
        "Vary: Origin",
        "Access-Control-Allow-Origin: " + APP,
        "Access-Control-Allow-Methods: PUT",
        "Access-Control-Allow-Headers: authorization,x-a",
        "Access-Control-Allow-Credentials: true",
        "Access-Control-Max-Age: 600",
    ]
    assert not any("Headers" in line for line in preflight(cors))


def test_a_preflight_is_an_options_request_with_an_origin_and_a_requested_method() -> None:
    both = ("Origin: " + APP, "Access-Control-Request-Method: PUT")
    assert requested_method(head(*both, method="OPTIONS")) == b"PUT"
    assert requested_method(head(*both, method="POST")) == b""
    assert requested_method(head(both[0], method="OPTIONS")) == b""
    assert requested_method(head(both[1], method="OPTIONS")) == b""


def test_the_first_requested_method_counts_if_a_preflight_request_names_several() -> None:
    asked = ("Access-Control-Request-Method: PUT", "Access-Control-Request-Method: DELETE")
    assert requested_method(head("Origin: " + APP, *asked, method="OPTIONS")) == b"PUT"


def test_an_origin_needs_no_space_after_the_colon() -> None:
    assert AllowedOrigins((APP, "https://b.example")).allowed(head("Origin:" + APP)) == APP.encode()


def test_the_status_of_a_call_is_exposed_to_allowed_origins() -> None:
    cors, exposed = Cors(origins=(APP,)), "Access-Control-Expose-Headers: grpc-status, grpc-message"
    assert fields(cors, b"\r\ngrpc-status: 5", "Origin: " + APP)[-1].startswith(exposed)
    assert fields(cors, b"\r\ngrpc-status: 5", "Origin: https://evil.example") == ["grpc-status: 5", "Vary: Origin"]


@pytest.mark.parametrize(
    ("listed", "asked", "allowed"),
    [
        ((), "content-type,x-grpc-web", "content-type,x-grpc-web"),
        (("Content-Type",), "content-type,x-grpc-web", "Content-Type, x-grpc-web, x-user-agent, grpc-timeout"),
        (("Content-Type",), "content-type", "Content-Type"),
        (("X-A",), "content-type,x-grpc-web", "X-A"),
    ],
)
def test_content_type_brings_the_fields_of_grpc_web_along(listed: tuple[str, ...], asked: str, allowed: str) -> None:
    request = head("Origin: " + APP, "Access-Control-Request-Headers: " + asked, method="OPTIONS")
    lines = PreflightFields(Cors(origins=(APP,), headers=listed)).for_head(request).apply(b"")
    assert "Access-Control-Allow-Headers: " + allowed in lines.decode().split("\r\n")
