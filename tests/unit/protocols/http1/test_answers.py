"""The balancer's own answers, as another parser reads them."""

import json
from http import HTTPStatus

import h11
import pytest

from balancer.errors import OUTCOMES
from balancer.protocols.http1.answers import REASONS, STATUS_LINE, answer, prefers_json
from tests.support.running.rows import failing

FINAL = [status for status in REASONS if status >= 200]


def read(wire: bytes, method: str = "GET") -> tuple[h11.Response, dict[bytes, bytes], bytes]:
    """Return the response as h11 reads it: head, fields and body. It must be complete, and no bytes may follow."""
    connection = h11.Connection(h11.CLIENT)
    connection.send(h11.Request(method=method, target="/", headers=[("Host", "a")]))
    connection.send(h11.EndOfMessage())
    connection.receive_data(wire)
    response = connection.next_event()
    assert isinstance(response, h11.Response)
    body = b""
    while not isinstance(event := connection.next_event(), h11.EndOfMessage):
        assert isinstance(event, h11.Data)
        body += bytes(event.data)
    assert connection.trailing_data[0] == b""
    return response, dict(response.headers), body


RENAMED = {
    413: b"Content Too Large",
    414: b"URI Too Long",
    416: b"Range Not Satisfiable",
    422: b"Unprocessable Content",
}
"""The phrases of RFC 9110 for statuses that have older phrases in Python's library."""


def test_each_status_has_its_registered_phrase() -> None:
    library = {status.value: status.phrase.encode() for status in HTTPStatus}
    del library[418]  # registered as unused
    assert library | RENAMED | {104: b"Upload Resumption Supported"} == REASONS


@pytest.mark.parametrize("as_json", [False, True])
@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_every_answer_has_a_valid_head_and_its_length(as_json: bool, method: str) -> None:
    def check(status: int) -> None:
        response, fields, body = read(answer(status, json=as_json, head=method == "HEAD"), method)
        assert response.status_code == status
        assert response.reason == REASONS[status]
        whole = read(answer(status, json=as_json))[2]
        assert body == (b"" if method == "HEAD" else whole)
        if status in (204, 304):
            assert b"content-length" not in fields
            assert b"content-type" not in fields
            assert whole == b""
        else:
            assert fields[b"content-length"] == b"%d" % len(whole)
            assert (status == 205) == (whole == b"")

    assert failing(check, FINAL) == []


def test_the_default_body_is_the_status_in_words() -> None:
    _, fields, body = read(answer(404))
    assert body == b"404 Not Found\n"
    assert fields[b"content-type"] == b"text/plain; charset=utf-8"


def test_the_default_json_body_is_the_error_object_of_the_admin_api() -> None:
    def check(status: int) -> None:
        _, fields, body = read(answer(status, json=True))
        assert json.loads(body) == {"error": {"code": status, "message": REASONS[status].decode()}}
        assert fields[b"content-type"] == b"application/json"

    assert failing(check, sorted(set(FINAL) - {204, 205, 304})) == []


def test_an_answer_contains_the_given_fields_and_body() -> None:
    wire = answer(
        405,
        close=True,
        date=b"Sat, 21 Nov 2026 12:00:00 GMT",
        fields=b"Allow: GET\r\nX: y\r\n",
        body=b"no",
        content_type=b"a/b",
    )
    assert wire.startswith(b"HTTP/1.1 405 Method Not Allowed\r\n")
    _, fields, body = read(wire)
    assert fields == {
        b"date": b"Sat, 21 Nov 2026 12:00:00 GMT",
        b"allow": b"GET",
        b"x": b"y",
        b"content-type": b"a/b",
        b"content-length": b"2",
        b"connection": b"close",
    }
    assert body == b"no"


def test_a_given_body_is_not_changed_for_clients_that_prefer_json() -> None:
    _, fields, body = read(answer(200, json=True, body=b"plain"))
    assert body == b"plain"
    assert fields[b"content-type"] == b"text/plain; charset=utf-8"


def test_an_answer_with_an_empty_body_has_no_content_type() -> None:
    _, fields, body = read(answer(302, body=b"", fields=b"Location: /x\r\n"))
    assert body == b""
    assert fields == {b"content-length": b"0", b"location": b"/x"}


def test_the_status_line_of_an_unregistered_status_has_an_empty_phrase() -> None:
    wire = answer(299)
    assert wire.startswith(b"HTTP/1.1 299 \r\n")
    assert read(wire)[2] == b"299 Unknown\n"


def test_the_status_of_every_outcome_has_a_phrase() -> None:
    asked = {outcome.status for outcome in OUTCOMES.values()} - {0, 499}
    assert asked <= set(REASONS)


def test_each_phrase_has_a_status_line() -> None:
    assert STATUS_LINE[200] == b"HTTP/1.1 200 OK\r\n"
    assert set(STATUS_LINE) == set(REASONS)


@pytest.mark.parametrize(
    "accept",
    [
        [b"application/json"],
        [b"APPLICATION/JSON"],
        [b"application/problem+json"],
        [b"application/json, */*"],
        [b"application/json, text/html"],
        [b"application/json;q=0.5, */*;q=0.1"],
        [b"text/html;q=0.5", b"application/json"],
        [b" application/json ; charset=utf-8 ; q=0.9 , text/*;q=0.9"],
        [b'application/json;a="b,c;q=0\\"";q=1.000'],
        [b",, application/json,"],
        [b"application/json;Q=0.2, image/png"],
        [b"application/json;q=0.1", b"application/vnd.a+json;q=0.8", b"text/plain;q=0.5"],
    ],
)
def test_a_client_prefers_json_if_it_accepts_json_with_at_least_the_weight_of_text(accept: list[bytes]) -> None:
    assert prefers_json(accept)


def test_a_media_type_without_a_weight_has_weight_1() -> None:
    assert prefers_json([b"application/json;q=1, text/html"])
    assert not prefers_json([b"application/json;q=0.999, text/html"])


@pytest.mark.parametrize(
    "accept",
    [
        [],
        [b""],
        [b"*/*"],
        [b"text/html"],
        [b"application/*"],
        [b"application/jsonp"],
        [b"image/json"],
        [b"text/html, application/json;q=0.9"],
        [b"*/*, application/json;q=0.9"],
        [b"application/json;q=0"],
        [b"application/json;q=0.000"],
    ],
)
def test_clients_without_a_preference_for_json_get_text(accept: list[bytes]) -> None:
    assert not prefers_json(accept)


def test_an_accept_field_with_one_malformed_media_type_is_ignored() -> None:
    def check(extra: bytes) -> None:
        assert not prefers_json([b"application/json", extra])
        assert not prefers_json([extra + b",application/json"])

    rows = [
        *(
            b"json",
            b"/",
            b"a/",
            b"/b",
            b"a/b/c",
            b"a b/c",
            b"a/b;",
            b"a/b;q",
            b"a/b;q=",
            b"a/b;q=2",
            b"a/b;q=1.001",
        ),
        *(
            b"a/b;q=0.1234",
            b"a/b;q=-1",
            b"a/b;q=.5",
            b'a/b;q="1"',
            b"a/b;q=nan",
            b'a/b;c="d',
            b"a/b;;q=1",
            b"a/b c/d",
        ),
        *(b"a/b;q = 1", b"\xff/b", b"a/b\x00"),
    ]
    assert failing(check, rows) == []


@pytest.mark.parametrize(
    "accept",
    [b" " * 64_000, b"a/b" + b" " * 64_000 + b"x", b"a/b" + b";a=b" * 16_000 + b"\x00", b'a/b;c="' + b'\\"' * 32_000],
)
def test_long_malformed_accept_fields_are_ignored_quickly(accept: bytes) -> None:
    """If the time grew with the square of the length, the test would take minutes, and reach its time limit."""
    assert not prefers_json([accept])
