"""Changes of header fields."""

from typing import Any

import pytest

from balancer.config.model import UNEDITABLE_FIELDS, HeaderEdits, RouteHeaders
from balancer.routing.edits import RouteEdits, as_private, is_private, lets_caches_store
from balancer.routing.header_editor import HeaderEditor

LINES = b"\r\nHost: a\r\nX-One: 1\r\nx-two: 2\r\nX-ONE: 3\r\nLast: x-one: 9"


def edited(lines: bytes = LINES, **edits: Any) -> bytes:
    return HeaderEditor(HeaderEdits(**edits)).constant.apply(lines)


def edits_of(*edits: HeaderEdits) -> RouteEdits:
    return RouteEdits.of(*(RouteHeaders(request=each, response=each) for each in edits))


def test_without_edits_the_fields_stay_as_they_are() -> None:
    assert edited() == LINES
    assert edited(b"") == b""


def test_removing_a_field_deletes_all_its_lines_in_any_letter_case() -> None:
    assert edited(remove=("x-One",)) == b"\r\nHost: a\r\nx-two: 2\r\nLast: x-one: 9"
    assert edited(remove=("LAST", "x-two")) == b"\r\nHost: a\r\nX-One: 1\r\nX-ONE: 3"
    assert edited(remove=("x",)) == LINES
    assert edited(remove=("absent",)) == LINES


def test_setting_a_field_replaces_all_its_lines() -> None:
    assert edited(set={"X-One": "new"}) == b"\r\nHost: a\r\nx-two: 2\r\nLast: x-one: 9\r\nX-One: new"
    assert edited(b"", set={"X": ""}) == b"\r\nX: "
    assert edited(b"\r\nHost: a", set={"Host": "b"}) == b"\r\nHost: b"


def test_a_client_cannot_forge_an_edited_field_by_spelling_it_with_an_underscore() -> None:
    forged = b"\r\nHost: a\r\nX_User: admin\r\nX_Users: 2"
    assert edited(forged, set={"X-User": "bob"}) == b"\r\nHost: a\r\nX_Users: 2\r\nX-User: bob"
    assert edited(forged, remove=("X-User",)) == b"\r\nHost: a\r\nX_Users: 2"


def test_adding_a_field_keeps_its_existing_lines() -> None:
    assert edited(b"\r\nX: 1", add={"X": "2"}) == b"\r\nX: 1\r\nX: 2"


def test_a_default_is_added_only_if_no_line_has_its_name() -> None:
    assert edited(default={"X-TWO": "new", "X": "1"}) == LINES + b"\r\nX: 1"
    assert edited(b"\r\nA: x: 1", default={"X": "2"}) == b"\r\nA: x: 1\r\nX: 2"
    assert edited(b"\r\nX: 1", remove=("X",), default={"X": "2"}) == b"\r\nX: 2"
    assert edited(b"", add={"X": "1"}, default={"X": "2"}) == b"\r\nX: 1"


def test_a_default_does_not_repeat_a_field_that_the_balancer_writes() -> None:
    editor = HeaderEditor(HeaderEdits(default={"X-Forwarded-Proto": "https", "X": "1"}))
    assert editor.constant.apply_to_request(b"", OURS) == (b"\r\nX: 1", OURS)


def test_errors_get_no_default_that_lets_caches_store_them() -> None:
    edits = HeaderEdits(default={"Cache-Control": "max-age=60", "X": "1"})
    edit = edits_of(edits).edit_error
    assert edit is not None
    assert edit(b"") == b"\r\nX: 1"
    assert lets_caches_store(RouteHeaders(response=edits))


OURS = b"\r\nX-Forwarded-For: 1.2.3.4\r\nX-Forwarded-Proto: http\r\nVia: 1.1 us\r\nX-Request-Id: 7"


@pytest.mark.parametrize(
    ("edits", "expected", "left"),
    [
        ({"set": {"x-forwarded-for": "9"}}, b"\r\nA: b\r\nx-forwarded-for: 9", OURS[26:]),
        ({"set": {"X-Request-Id": "9"}}, b"\r\nA: b\r\nX-Request-Id: 9", OURS[:-17]),
        ({"remove": ("X-Forwarded-For",)}, b"\r\nA: b", OURS[26:]),
        ({"add": {"X-Forwarded-For": "9"}}, b"\r\nA: b\r\nX-Forwarded-For: 9", OURS),
        ({"set": {"Via": "9"}}, b"\r\nA: b\r\nVia: 9", OURS),
        ({"remove": ("A", "Via")}, b"", OURS),
    ],
)
def test_all_fields_that_the_balancer_adds_can_be_replaced_or_removed_except_via(
    edits: Any, expected: bytes, left: bytes
) -> None:
    assert HeaderEditor(HeaderEdits(**edits)).constant.apply_to_request(b"\r\nA: b", OURS) == (expected, left)


def test_fields_are_removed_then_set_then_added() -> None:
    assert edited(b"\r\nX: 1\r\nY: 1", remove=("X",), set={"x": "2"}, add={"X": "3"}) == b"\r\nY: 1\r\nx: 2\r\nX: 3"


def test_a_bare_cr_in_a_value_does_not_end_the_line() -> None:
    assert edited(b"\r\nX: a\rb\r\nY: 1", remove=("x",)) == b"\r\nY: 1"


@pytest.mark.parametrize("name", [*UNEDITABLE_FIELDS, "Content-Length", "TRANSFER-ENCODING"])
def test_framing_and_hop_by_hop_fields_are_refused(name: str) -> None:
    for edits in ({"remove": (name,)}, {"set": {name: "1"}}, {"add": {name: "1"}}):
        with pytest.raises(ValueError, match="cannot be edited"):
            edited(**edits)


def test_the_host_field_can_be_neither_added_nor_removed() -> None:
    for edits in ({"remove": ("Host",)}, {"add": {"host": "b"}}):
        with pytest.raises(ValueError, match="exactly one"):
            edited(**edits)


@pytest.mark.parametrize("value", ["a\r\nb", "a\n", "\r", "\0"])
def test_a_value_with_a_line_break_is_refused(value: str) -> None:
    with pytest.raises(ValueError, match="line break"):
        edited(set={"X": value})


@pytest.mark.parametrize("name", ["", "a b", "a:", "a\r\nb", "é"])
def test_an_invalid_field_name_is_refused(name: str) -> None:
    with pytest.raises(ValueError, match="no field name"):
        edited(remove=(name,))


def test_combined_edits_apply_in_order_and_empty_edits_have_no_effect() -> None:
    first, second = HeaderEdits(set={"A": "1", "B": "1"}), HeaderEdits(set={"A": "2"}, remove=("B",))
    edit, both = edits_of(first, HeaderEdits(), second).edit_response, edits_of(first, second).edit_request
    one = edits_of(HeaderEdits(), second).edit_request
    assert edit is not None
    assert both is not None
    assert one is not None
    assert one(b"\r\nB: 1", b"\r\nVia: x") == (b"\r\nA: 2", b"\r\nVia: x")
    assert edit(b"") == b"\r\nA: 2"
    assert both(b"", b"\r\nVia: x") == (b"\r\nA: 2", b"\r\nVia: x")
    none = edits_of(HeaderEdits())
    assert (none.edit_response, none.edit_request, none.edit_error) == (None, None, None)


def test_an_error_response_gets_no_fields_about_content_or_caching() -> None:
    edit = edits_of(
        HeaderEdits(set={"Cache-Control": "public, max-age=9", "ETag": "x", "X-A": "1"}, remove=("X-B",))
    ).edit_error
    assert edit is not None
    assert edit(b"\r\nX-B: 1\r\nAllow: GET") == b"\r\nAllow: GET\r\nX-A: 1"
    assert edits_of(HeaderEdits(add={"Content-Type": "a/b"})).edit_error is None
    never = edits_of(HeaderEdits(set={"Cache-Control": "No-Store"})).edit_error
    assert never is not None
    assert never(b"") == b"\r\nCache-Control: No-Store"


@pytest.mark.parametrize(
    ("name", "value", "stored"),
    [("Cache-Control", "public", True), ("cache-control", "no-store", False), ("X-A", "public", False)],
)
def test_header_edits_that_let_caches_store_a_response_are_recognised(name: str, value: str, stored: bool) -> None:
    for response in (HeaderEdits(set={name: value}), HeaderEdits(add={name: value})):
        assert lets_caches_store(RouteHeaders(response=response)) == stored


@pytest.mark.parametrize(
    ("lines", "private"),
    [
        (b"", False),
        (b"\r\nCache-Control: public, max-age=60", False),
        (b"\r\nX-Note: private", False),
        (b"\r\nCache-Control: max-age=60, Private", True),
        (b"\r\ncache-control: no-store", True),
    ],
)
def test_a_response_is_marked_private_unless_it_already_forbids_shared_caching(lines: bytes, private: bool) -> None:
    assert is_private(lines) == private
    assert as_private(lines) == (lines if private else lines + b"\r\nCache-Control: private")
