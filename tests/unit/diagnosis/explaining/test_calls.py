"""Explanations of requests to pools with HTTP/2, and of gRPC calls."""

from balancer.config.load import load
from balancer.diagnosis.explaining.explanation import Explanation
from balancer.diagnosis.explaining.question import Question, checked
from balancer.diagnosis.explaining.way import explain

FILE = b"""
listeners: {web: {bind: "0.0.0.0:80", http2: off, limits: {max_body: 1MiB}, compress: on}}
routes:
  - {name: limited, match: {path: /limited}, pool: new, max_body: 2MiB, timeouts: {body_idle: 5s}}
  - {name: closed, match: {path: /closed}, pool: new, allow: [10.0.0.0/8]}
  - {name: old, match: {path: /old}, pool: old}
  - {name: new, match: {path: /}, pool: new}
pools:
  new: {protocol: http2, backends: ["127.0.0.1:1"], buffer_requests: 1MiB}
  old: {backends: ["127.0.0.1:2"]}
"""
CONFIG = load(FILE, "test.yaml", {}).config
GRPC = "Content-Type: application/grpc"


def explained(path: str, *headers: str, method: str = "POST") -> Explanation:
    return explain(CONFIG, checked(Question(url=f"http://a{path}", headers=headers, method=method)), None)


def changes(found: Explanation) -> dict[str, str]:
    return {each.name.lower(): each.action for each in found.request_fields}


def notes(found: Explanation) -> str:
    return " ".join(found.notes)


def test_backends_with_http2_get_no_fields_of_http1() -> None:
    upgrade = explained("/", "Connection: Upgrade", "Upgrade: websocket", method="GET")
    assert "upgrade" not in changes(upgrade)
    assert "WebSockets use HTTP/1.1" in notes(upgrade)
    assert changes(explained("/", "Transfer-Encoding: chunked"))["transfer-encoding"] == "remove"
    assert "connection" not in changes(explained("/", "TE: trailers"))
    assert "The backend gets HTTP/2 without TLS" in notes(upgrade)
    assert "HTTP/2" not in notes(explained("/old"))


def test_a_call_has_only_its_deadline_and_the_limits_of_its_route() -> None:
    call = explained("/", GRPC, "grpc-timeout: 1500m")
    assert call.limits.keys() == {"timeouts", "retry", "grpc-timeout"}
    assert (call.limits["timeouts"], call.limits["grpc-timeout"]) == ("connect 3.5s", "1.5s for the whole call")
    assert (changes(call)["te"], "compressed" in notes(call)) == ("set", False)
    limited = explained("/limited", GRPC).limits
    assert (limited["timeouts"], limited["max_body"]) == ("connect 3.5s, body_idle 5s", "2MiB")
    assert explained("/", GRPC, "Content-Length: 5").limits["max_body"] == "1MiB"


def test_a_stream_of_connect_has_the_limits_of_a_call_only_at_a_pool_with_http2() -> None:
    stream, old = (explained(path, "Content-Type: application/connect+json").limits for path in ("/", "/old"))
    assert (stream["timeouts"], "max_body" in stream) == ("connect 3.5s", False)
    assert ("first_byte" in old["timeouts"], old["max_body"]) == (True, "1MiB")


def test_other_requests_keep_their_limits() -> None:
    for found in (explained("/"), explained("/old", GRPC), explained("/", GRPC, method="GET")):
        assert ("first_byte" in found.limits["timeouts"], found.limits["max_body"]) == (True, "1MiB")


def test_notes_name_what_a_call_lacks() -> None:
    assert "Add `protocol: http2` to the pool old" in notes(explained("/old", GRPC))
    assert "Add `http2: on`" in notes(explained("/", GRPC))
    assert "Only a POST" in notes(explained("/", GRPC, method="GET"))


def test_a_refused_call_shows_its_grpc_status() -> None:
    for found, name, code in (
        (explained("/closed", GRPC), "PERMISSION_DENIED", "7"),
        (explained("/unknown", GRPC, "TE: trailers"), "UNIMPLEMENTED", "12"),
    ):
        assert f"200 with the grpc-status {name}" in notes(found)
        assert [each.value for each in found.response_fields if each.name == "grpc-status"] == [code]


def test_grpc_web_is_translated_only_for_a_pool_with_http2() -> None:
    new, old = (explained(path, GRPC + "-web-text", "Content-Length: 8") for path in ("/", "/old"))
    assert [changes(new)[name] for name in ("content-type", "content-length", "te")] == ["set", "remove", "set"]
    assert "translates gRPC-Web" in notes(new)
    assert ("content-type" in changes(old), "gRPC" in notes(old)) == (False, False)
