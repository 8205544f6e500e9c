"""Which page a client gets for an error, and that no part of a request becomes code in a page."""

import json
from html.parser import HTMLParser
from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st

from balancer.config.model import ErrorPages as Settings
from balancer.config.model.errors import EXTENSIONS
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.message import RequestHead
from balancer.routing.error_pages import ErrorPages
from balancer.routing.page_template import TYPES, VALUE_BYTES, Template, for_markup
from balancer.routing.values import RequestValues
from tests.support.samples.requests import NoCertificate

PAGES = {name: Template(name, name.encode()) for name in ("404.html", "5xx.html", "rest.html", "all.json")}


def values(*fields: str, target: str = "/") -> RequestValues:
    """The values of a request with these header fields."""
    raw = "".join(f"{line}\r\n" for line in (f"GET {target} HTTP/1.1", "Host: a", *fields, "")).encode()
    head = RequestHead(raw=raw, line_end=raw.find(b"\r\n"), method=b"GET", target=target.encode(), minor=1, host=b"a")
    view = ClientView("1.2.3.4", b"http", b"a")
    return RequestValues(head, view, b"id-1", NoCertificate())


def filled(page: str, *fields: str, name: str = "x.html", target: str = "/") -> str:
    return Template(name, page.encode()).fill(502, values(*fields, target=target)).decode()


def shown(pages: dict[str, str | None], status: int, *fields: str) -> str:
    """The body that a client gets, or "" for the usual text."""
    found = ErrorPages(Settings(pages=pages), PAGES).page(status, values(*fields))
    return "" if found is None else found.body.decode()


@pytest.mark.parametrize(
    ("status", "page"), [(404, "404.html"), (403, "rest.html"), (502, "5xx.html"), (503, ""), (504, "5xx.html")]
)
def test_the_page_of_a_status_is_used_before_the_page_of_its_class(status: int, page: str) -> None:
    pages = {"404": "404.html", "5xx": "5xx.html", "503": None, "other": "rest.html"}
    assert shown(pages, status) == page


def test_programs_get_json_with_the_id_of_the_request_even_without_a_page() -> None:
    for pages in ({"404": "404.html"}, {"5xx": "5xx.html"}):
        body = json.loads(shown({**pages}, 404, "Accept: application/json"))
        assert body == {"error": {"code": 404, "message": "Not Found", "request_id": "id-1"}}


def test_a_json_error_page_is_sent_to_every_client() -> None:
    assert shown({"other": "all.json"}, 404, "Accept: application/json") == "all.json"
    assert shown({"other": "all.json"}, 404) == "all.json"


def test_a_backend_error_is_replaced_only_if_its_status_is_listed_and_has_a_page() -> None:
    pages = ErrorPages(Settings(pages={"5xx": "5xx.html", "404": "404.html"}, replaced=("5xx", "422")), PAGES)
    assert [status for status in range(200, 600) if pages.replaces(status)] == list(range(500, 600))


def test_settings_without_any_page_have_no_effect() -> None:
    assert ErrorPages.of(Settings(pages={"404": None, "other": None}), PAGES) is None
    assert ErrorPages.of(None, PAGES) is None


def test_the_built_in_page_names_the_error_and_the_request() -> None:
    built_in = ErrorPages(Settings(pages={"other": "on"}), {})
    page = built_in.page(502, values())
    assert page is not None
    assert page.content_type == b"text/html; charset=utf-8"
    assert b"<title>502 Bad Gateway</title>" in page.body
    assert b"id-1" in page.body
    unread = built_in.page(400, None)
    assert unread is not None
    assert b"<small></small>" in unread.body
    for body in (page.body, unread.body):
        assert b"http" not in body, "it loads nothing"
        assert b"{status}" not in body


def test_only_known_names_in_braces_are_replaced_with_values() -> None:
    assert filled("{status} {reason} {client} {header.X-A}", "X-A: 1") == "502 Bad Gateway 1.2.3.4 1"
    for text in ("a{color:red}", "{ status }", "{nothing}", "{{title}}", "{1}", "{{1}}", "{}"):
        assert filled(text) == text
    assert filled("{{status}} {{client}}") == "{status} {client}"


@pytest.mark.parametrize(
    "code",
    [
        "<script>const {path} = app; f({status})</script>",
        "<SCRIPT type='module'>{path}</script >",
        "<script src={path}></script>",
        "<style>{path}</style>",
        "<!-- {path} -->",
        "<script>{path}",
        """<a title="{path}" onclick="f('{path}')">""",
        "<a href=\"javascript:f('{path}')\">",
        "<iframe srcdoc='{path}'>",
        """<b onclick="wait(() => f('{path}'))">""",
        """<b onclick = 'if (1 < 2) f("{path}")'>""",
        """<b title="x"onclick="f('{path}')">""",
    ],
)
def test_braces_in_scripts_and_styles_are_not_replaced(code: str) -> None:
    assert filled(f"<p>{{status}}{code}") == f"<p>502{code}"
    if not code.endswith("}"):
        assert filled(f"{code}{{status}}<b title={{status}}>") == f"{code}502<b title=502>"


def test_values_between_two_scripts_are_filled_in() -> None:
    script = "<script>{status}</script>"
    assert filled(f"{script}{{status}}{script}{{status}}") == f"{script}502{script}502"


@pytest.mark.parametrize(
    ("link", "sent", "result"),
    [
        ('<a href="{header.X-A}">', "javascript:alert", '<a href="">'),
        ("<a href={header.X-A}>", "\tJava\tScript:alert", "<a href=>"),
        ("<form action = '{header.X-B}{header.X-A}'>", "data:text/html,x", "<form action = ''>"),
        ('<a href="{header.X-A}">', "https://a.example/b:c", '<a href="https://a.example/b:c">'),
        ('<a href="{header.X-A}">', "/a:b", '<a href="/a:b">'),
        ('<a href="{header.X-A}">', "//b.example", '<a href="/b.example">'),
        ('<a href="/?a={header.X-A}" title="{header.X-A}">{header.X-A}', "a:b", '<a href="/?a=a:b" title="a:b">a:b'),
    ],
)
def test_a_value_at_the_start_of_a_link_cannot_turn_the_link_into_a_script(link: str, sent: str, result: str) -> None:
    assert filled(link, f"X-A: {sent}") == result


class Reader(HTMLParser):
    """Collects the texts and attributes that a browser would find in a page."""

    def __init__(self) -> None:
        super().__init__()
        self.tags: list[tuple[str, list[tuple[str, str | None]]]] = []
        self.text = ""

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, attrs))

    def handle_data(self, data: str) -> None:
        self.text += data


# The parser of Python's library ends attributes at spaces that HTML does not know, so these are left out.
@given(st.text(st.characters(exclude_categories=["C", "Z"], include_characters=" ")))
def test_an_escaped_value_stays_plain_text_in_elements_and_attributes(value: str) -> None:
    escaped = for_markup(value.encode()).decode()
    reader = Reader()
    reader.feed(f"<p a=x{escaped} b='{escaped}' c=\"{escaped}\">{escaped}</p>")
    reader.close()
    assert reader.tags == [("p", [("a", f"x{value}"), ("b", value), ("c", value)])]
    assert reader.text == value


# XML allows most characters, but not the few without a meaning (U+FFFE and U+FFFF).
@given(st.binary().filter(lambda value: b"\xef\xbf" not in value))
def test_no_bytes_of_a_request_can_break_json_or_xml(value: bytes) -> None:
    request = values()
    request.request_id = value
    body = Template("x.json", b'{"id": "{request_id}"}').fill(404, request)
    assert list(json.loads(body)) == ["id"]
    body = Template("x.xml", b"<id>{request_id}</id>").fill(404, request)
    assert len(ElementTree.fromstring(body)) == 0


def test_a_long_value_is_cut() -> None:
    assert filled("{header.X-A}", f"X-A: {'é' * VALUE_BYTES}") == "é" * (VALUE_BYTES // 2)


def test_the_http_head_of_an_haproxy_error_file_is_removed() -> None:
    for end in ("\r\n", "\n"):
        page = end.join(("HTTP/1.0 503 Service Unavailable", "Content-Type: text/html", "", "<h1>Sorry</h1>\n\n<p>"))
        assert filled(page, name="503.http") == "<h1>Sorry</h1>\n\n<p>"
        assert filled(page, name="503.html") == page
    assert filled("<h1>Sorry</h1>\n\n<p>", name="503.http") == "<h1>Sorry</h1>\n\n<p>"


def test_a_byte_order_mark_is_not_part_of_the_text() -> None:
    assert filled("\ufeff<p>") == "<p>"


def test_every_extension_that_a_configuration_can_have_has_a_type() -> None:
    assert set(EXTENSIONS) == set(TYPES)


def test_values_in_a_script_without_an_end_stay_as_they_are() -> None:
    assert filled("{method}<script>{method}") == "GET<script>{method}"


def test_a_placeholder_directly_after_a_script_element_is_filled_in() -> None:
    assert filled("<script>{method}</script>{method}") == "<script>{method}</script>GET"


def test_a_link_is_recognised_at_the_very_beginning_of_a_page() -> None:
    link = "X: javascript:alert(1)"
    assert filled('href="{header.X}"', link) == filled('<a href="{header.X}"', link).removeprefix("<a ")


def test_a_value_is_cut_after_1024_bytes() -> None:
    """People read no more, and a client could make the worker escape a long field for each error."""
    assert filled("{header.X}", "X: " + "a" * 1024 + "b") == "a" * 1024
