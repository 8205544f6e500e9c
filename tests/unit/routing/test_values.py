"""Values of a request in texts: each value, how it is escaped, and what stays text."""

from base64 import b64encode
from types import SimpleNamespace

import pytest

from balancer.config.model import HeaderEdits, ListenerLimits, RedirectAction, RespondAction, RouteHeaders
from balancer.config.model.value_names import FAMILIES, VALUES, named
from balancer.config.schema.path_pattern import Groups
from balancer.protocols.http1.client_view import UNKNOWN, ClientView
from balancer.protocols.http1.request import parse_request_head
from balancer.routing.edits import RouteEdits
from balancer.routing.match import texts_are
from balancer.routing.route_answer import RouteAnswer
from balancer.routing.values import RequestValues, Text, for_header, getter

HEAD = (
    b"GET /shop/%2e%2e/a;x=1?b=2 HTTP/1.1\r\nHost: Shop.Example:8443\r\nX-Two: 1\r\nx-two: 2\r\n"
    b"Cookie: a=1; b=2=3\r\nCookie: c=4; a=9\r\nAuthorization: Basic " + b64encode(b"al\r\nice:secret") + b"\r\n\r\n"
)


def values(raw: bytes = HEAD, address: str = "192.0.2.7", pattern: str | None = None) -> RequestValues:
    head = parse_request_head(raw, ListenerLimits())
    view = ClientView(address, b"https", head.host_field)
    client = SimpleNamespace(certificate_value=lambda name: f"{name} of alice".encode())
    return RequestValues(head, view, b"id-1", client, capture=Groups(pattern).capture if pattern else None)


def filled(text: str, **how: str) -> bytes:
    return Text(text, for_header).fill(values(**how))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{client}", b"192.0.2.7"),
        ("{host}", b"shop.example"),
        ("{port}", b"8443"),
        ("{scheme}://{header.Host}{target}", b"https://Shop.Example:8443/shop/%2e%2e/a;x=1?b=2"),
        ("{method} {path}{query}", b"GET /a;x=1?b=2"),
        ("{request_id}", b"id-1"),
        ("{tls.subject}", b"subject of alice"),
        ("{header.X-TWO}", b"1, 2"),
        ("[{header.X-None}]", b"[]"),
        ("{cookie.a}{cookie.b}{cookie.c}{cookie.d}", b"12=34"),
        ("{query.b}{query.c}", b"2"),
        ("{raw_query} {raw_query.b}{raw_query.c}", b"b=2 2"),
        ("{{client}} is {client}", b"{client} is 192.0.2.7"),
        ('{"a":{"b":1}}', b'{"a":{"b":1}}'),
        ("{} { } {client", b"{} { } {client"),
    ],
)
def test_each_value_has_the_text_of_its_request(text: str, expected: bytes) -> None:
    assert filled(text) == expected


def test_a_raw_parameter_keeps_its_escapes() -> None:
    request = values(b"GET /?auto=0&to=a%26b+c&to=2 HTTP/1.1\r\nHost: a\r\n\r\n")
    assert (request.get("raw_query.to"), request.get("query.to")) == (b"a%26b+c", b"a&b c")


def test_every_value_has_a_name_in_the_list() -> None:
    for name in VALUES:
        assert filled(f"{{{name}}}"), name
    assert set(FAMILIES) == {"header", "cookie", "query", "raw_query", "claim", "python", "map"}


def test_a_request_keeps_its_host_if_an_edit_would_set_an_empty_host() -> None:
    """A backend refuses a request without Host."""
    changes = HeaderEdits(set={"host": "{header.X-Host}", "X-A": "{header.X-None}"})
    edits = RouteEdits.of(RouteHeaders(request=changes))
    assert edits.varying is not None
    edit = edits.varying.for_request(values()).edit_request
    assert edit is not None
    assert edit(b"\r\nHost: a\r\nX-A: b", b"")[0] == b"\r\nHost: a"
    edit = edits.varying.for_request(values(b"GET / HTTP/1.1\r\nHost: a\r\nX-Host: b\r\n\r\n")).edit_request
    assert edit is not None
    assert edit(b"\r\nHost: a", b"")[0] == b"\r\nhost: b"


def test_a_user_name_cannot_end_a_header_line() -> None:
    assert filled("{user}") == b"alice"


def test_the_value_client_is_empty_if_the_client_has_no_known_address() -> None:
    assert filled("{client}", address=UNKNOWN) == filled("{client}", address="") == b""


def test_groups_of_the_pattern_are_values() -> None:
    assert filled("{1}-{rest}-{3}", pattern="/(a)(?P<rest>;x)?.*") == b"a--"
    assert list(named("{1} {{2}} {rest}")) == ["1", "rest"]


def test_groups_are_captured_from_a_pattern_that_matches_path_parameters() -> None:
    """The condition of the route tests such a pattern with the parameters of the path."""
    assert filled("{1}", pattern="/a;x=([0-9]+)") == b"1"


def test_a_field_of_a_fixed_answer_is_omitted_if_its_placeholder_is_empty() -> None:
    answer = RouteAnswer(RespondAction(headers={"X-User": "{cookie.none}", "X-Fixed": "", "X-A": "{cookie.a}"}))
    assert answer.fields(values()) == b"X-Fixed: \r\nX-A: 1\r\n"


def test_a_content_type_may_contain_non_ascii_letters() -> None:
    """If such a letter caused an error, workers would not start, although the file is valid."""
    assert RouteAnswer(RespondAction(content_type="text/plain; title=€")).content_type.endswith("€".encode())


def test_an_edited_field_is_omitted_if_its_placeholder_is_empty() -> None:
    headers = RouteHeaders(
        request=HeaderEdits(set={"X-Real-IP": "{client}", "X-User": "{cookie.none}", "X-Fixed": ""}),
        response=HeaderEdits(add={"X-Id": "{request_id}"}),
    )
    edits = RouteEdits.of(RouteHeaders(), headers)
    assert edits.varying is not None
    mine = edits.varying.for_request(values())
    assert mine.edit_request is not None
    assert mine.edit_response is not None
    assert mine.edit_error is not None
    assert mine.edit_request(b"\r\nX-User: me\r\nA: b", b"\r\nX-Real-IP: 1") == (
        b"\r\nA: b\r\nX-Real-IP: 192.0.2.7\r\nX-Fixed: ",
        b"",
    )
    assert mine.edit_response(b"") == mine.edit_error(b"") == b"\r\nX-Id: id-1"


def test_fields_that_need_request_values_are_omitted_if_the_request_is_unreadable() -> None:
    """If a request cannot be read, the answer contains none of its values."""
    edits = RouteEdits.of(RouteHeaders(response=HeaderEdits(set={"X-Id": "{request_id}", "X-A": "1"})))
    assert edits.edit_error is not None
    assert edits.edit_error(b"\r\nX-Id: 9") == b"\r\nX-A: 1"


def test_a_redirect_has_one_line_with_its_location() -> None:
    answer = RouteAnswer(RedirectAction(to="https://new.example{query}"))
    assert (answer.status, answer.fields(values())) == (308, b"Location: https://new.example?b=2\r\n")


@pytest.mark.parametrize("name", ["tls", "map"])
def test_a_regex_group_may_have_the_same_name_as_a_placeholder_prefix(name: str) -> None:
    assert getter(name)(values(pattern=f"/(?P<{name}>a).*")) == b"a"


def test_a_star_accepts_any_text_that_is_not_empty() -> None:
    def holds(text: str, wanted: str) -> bool:
        return texts_are({text: wanted})(values(), "")

    assert holds("{cookie.a}", "*")
    assert holds("{cookie.a}", "1")
    assert not holds("{cookie.a}", "2")
    assert not holds("{cookie.none}", "*")
