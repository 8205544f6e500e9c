"""The lines of formats that users choose: their values, and that clients cannot forge fields or lines."""

import base64
import json
import re
import shlex
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from balancer.config.model import ListenerLimits
from balancer.config.model.access_log_fields import FIELDS, FURTHER
from balancer.errors import ProtocolError
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.request import parse_request_head
from balancer.routing.values import RequestValues
from balancer.telemetry import access_line, line_formats
from balancer.telemetry.line_formats import LineFormat, compile_format
from balancer.telemetry.log_writer import PIPE_BYTES
from balancer.telemetry.logged_request import LoggedRequest
from tests.support.samples.logged_requests import logged_request
from tests.support.samples.requests import NoCertificate
from tests.unit.telemetry.test_access_line import line_of

COMBINED = re.compile(r'(\S+) - (\S+) \[([^\]]+)\] "([^"]*)" ([0-9]+) ([0-9]+) "([^"]*)" "([^"]*)"\n')


def logged(
    *fields: bytes, target: bytes = b"/a?b=c", times: tuple[float, ...] = (0.0012, 0.0123, 0.5, 1.5)
) -> LoggedRequest:
    """Return a request with these header fields. Its other values are those of `test_access_line.line_of`."""
    raw = b"".join(field + b"\r\n" for field in (b"GET / HTTP/1.1", b"Host: a.example", *fields, b""))
    head = RequestHead(raw, 14, b"GET", target, 1, host_field=b"a.example", host=b"a.example")
    values = RequestValues(head, ClientView("192.0.2.1", b"http", b"a.example"), b"id-1", NoCertificate())
    durations = dict(zip(("connect", "first_byte", "last_attempt", "total"), times, strict=True))
    return logged_request(target=target, head=head, values=values, **durations)


def fields_of(**texts: str) -> tuple[tuple[str, str], ...]:
    return tuple(texts.items())


def line(form: str, what: LoggedRequest | None = None, **fields: str) -> str:
    """Return the line for a request in this format. Both functions must return the same line."""
    compiled = compile_format(form, fields_of(**fields))
    what = what or logged()
    made = compiled.line(what)
    assert made == both(compiled, what)
    assert made.endswith(b"\n")
    return made.decode()


def both(compiled: LineFormat, what: LoggedRequest) -> bytes:
    """Return the line of the Python function. The compiled function must return the same line or None."""
    values = compiled.values_of(what)
    twin = compiled.line_twin(values)
    made = line_formats.fill(compiled._kinds, compiled._texts, compiled._safe, values)
    assert made in (None, twin)
    return twin


def test_json_with_all_fields_is_the_usual_line() -> None:
    assert line("json", logged(times=(0.0012, 0.0123, 0.5, 1.5))).encode() == line_of()
    assert list(json.loads(line("json", all="", x="{host}"))) == [*FIELDS, "x"]


def test_fields_have_the_chosen_names_and_order_and_the_types_of_json() -> None:
    made = line(
        "json",
        logged(b'User-Agent: a "b"\\'),
        status="{status}",
        took="{total_ms}",
        connect="{connect_ms}",
        agent="{header.User-Agent}",
        both="{method} took {total_s} s, 100%",
        referer="{header.Referer}",
        fixed="x",
    )
    assert json.loads(made) == {
        "status": 200,
        "took": 1500.0,
        "connect": 1.2,
        "agent": 'a "b"\\',
        "both": "GET took 1.500 s, 100%",
        "referer": "",
        "fixed": "x",
    }


def test_the_time_of_a_step_that_was_not_reached_is_null_or_a_dash() -> None:
    never = logged(times=(-1.0, -1.0, -1.0, 0.001))
    assert json.loads(line("json", never, a="{connect_ms}", b="{backend_s}", c="in {connect_ms}")) == {
        "a": None,
        "b": None,
        "c": "in -",
    }
    assert line("{connect_ms} {backend_s}", never) == "- -\n"
    assert line("logfmt", never, a="{connect_ms}") == "a=-\n"


def test_logfmt_quotes_values_with_special_characters() -> None:
    what = logged(b"User-Agent: a b", b'X-Quoted: "=\\', target=b"/plain")
    made = line("logfmt", what, target="{target}", agent="{header.User-Agent}", x="{header.X-Quoted}", none="{user}")
    assert made == 'target=/plain agent="a b" x="\\"=\\\\" none=""\n'
    assert line("logfmt").startswith("v=1 time=2026-11-21T12:00:00.250Z id=id-1 client=192.0.2.1 listener=web")


def test_the_format_combined_is_the_same_as_in_nginx() -> None:
    user = base64.b64encode(b"alice:secret")
    what = logged(b"Authorization: Basic " + user, b"Referer: http://a/", b"User-Agent: curl/8 (x; y)")
    found = COMBINED.fullmatch(line("combined", what))
    assert found is not None
    client, name, time, *rest = found.groups()
    assert (client, name) == ("192.0.2.1", "alice")
    assert re.fullmatch(r"[0-9]{2}/[A-Z][a-z]{2}/2026:[0-9]{2}:[0-9]{2}:00 [+-][0-9]{4}", time)
    assert rest == ["GET /a?b=c HTTP/1.1", "200", "19800", "http://a/", "curl/8 (x; y)"]
    assert line("common").endswith(' "GET /a?b=c HTTP/1.1" 200 19800\n')


def test_every_value_has_a_text() -> None:
    names = [*FIELDS, *FURTHER]
    made = line("|".join(f"{{{name}}}" for name in names)).rstrip("\n").split("|")
    values = dict(zip(names, made, strict=True))
    assert values["request"] == "GET /a?b=c HTTP/1.1"
    assert values["backend_address"] == "10.0.0.1:80"
    assert values["time_unix"] == "1795262400.250"
    assert (values["total_s"], values["backend_ms"], values["first_byte_s"]) == ("1.500", "500.00", "0.012")
    assert "" not in made


def test_doubled_braces_and_unknown_names_are_text() -> None:
    compiled = compile_format("{year} {{status}} {other}", (), ("year",))
    assert compiled.line(logged()) == b"- {status} {other}\n"


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        (
            '{"s":{status},"u":{header.X},"x":"{header.X}","c":{connect_ms}}',
            {"s": 200, "u": 'a"b', "x": 'a"b', "c": 1.2},
        ),
        ('{"nested":{"route":"{route}"}}', {"nested": {"route": "everything"}}),
        (r'{"said":"\"{header.X}\"","s":{status}}', {"said": '"a"b"', "s": 200}),
    ],
)
def test_a_format_that_is_a_json_object_stays_a_json_object(template: str, expected: dict[str, Any]) -> None:
    assert json.loads(line(template, logged(b'X: a"b'))) == expected


def test_an_invalid_path_is_logged_as_a_dash() -> None:
    what = logged(target=b"/%zz")
    assert line("{path} {target} {status}", what) == "- /%zz 200\n"


# ---- what clients cannot do


EVIL = [
    b'x" 200 5 "-" "-',
    b"a b",
    b"a]b[01/Jan/2020:00:00:00 +0000]",
    b"\x1b[31m",
    b"a|b",
    b"a=b",
    b"\xff\xc3\xa9",
    b"\\x22",
    b"'",
]


@pytest.mark.parametrize("text", EVIL)
def test_a_client_cannot_forge_a_field_in_the_format_combined(text: bytes) -> None:
    user = base64.b64encode(text + b":x")
    made = line("combined", logged(b"Authorization: Basic " + user, b"Referer: " + text, b"User-Agent: " + text))
    found = COMBINED.fullmatch(made)
    assert found is not None, made
    assert found.group(3).endswith(("+0000", found.group(3)[-5:]))
    assert "[" not in found.group(2)
    assert made.isascii()
    assert made[:-1].isprintable()


@given(
    st.binary(max_size=300),
    st.sampled_from(["json", "logfmt", "combined", "{client}|{user}|{header.X}", "{header.X} {status}"]),
)
def test_any_text_of_a_client_stays_one_value(text: bytes, form: str) -> None:
    text = text.replace(b"\r\n", b"")
    what = logged(b"X: " + text, b"User-Agent: " + text, b"Authorization: Basic " + base64.b64encode(text), target=text)
    made = line(
        form, what, **({"x": "{header.X}", "t": "{target}", "end": "{status}"} if form in ("json", "logfmt") else {})
    )
    assert made.isascii()
    assert made[:-1].isprintable()
    if form == "json":
        assert list(json.loads(made)) == ["x", "t", "end"]
    elif form == "logfmt":
        parts = shlex.shlex(made, posix=True)
        parts.whitespace_split, parts.commenters, parts.quotes = True, "", '"'  # logfmt has only double quotes
        assert [part.partition("=")[0] for part in parts] == ["x", "t", "end"]
    elif form == "combined":
        assert COMBINED.fullmatch(made)
    else:
        assert len(made.split("|" if "|" in form else " ")) == form.count("{")


def test_a_long_line_fits_into_one_write_to_a_pipe() -> None:
    what = logged(b"Referer: " + b"r" * 7000, b"User-Agent: " + b"\xff" * 7000, target=b"/" + b"t" * 7000)
    for form in ("combined", "json", "logfmt"):
        made = line(
            form,
            what,
            **({} if form == "combined" else {"all": "", "a": "{header.Referer}", "b": "{header.User-Agent}"}),
        )
        assert 1000 < len(made) <= PIPE_BYTES
        assert "..." in made
    found = COMBINED.fullmatch(line("combined", what))
    assert found is not None
    assert re.fullmatch(r"(\\xFF)+\.\.\.", found.group(8))


# ---- the compiled functions


def test_common_lines_are_made_by_the_compiled_function() -> None:
    if not access_line.COMPILED:
        pytest.skip("without a compiler")
    what = logged(b"User-Agent: Mozilla/5.0 (X11; Linux x86_64)", target=b"/")
    for form in ("json", "logfmt", "common", "combined"):
        compiled = compile_format(form, ())
        values = compiled.values_of(what)
        assert line_formats.fill(compiled._kinds, compiled._texts, compiled._safe, values) is not None, form


def test_heads_with_a_line_without_a_colon_are_refused() -> None:
    with pytest.raises(ProtocolError):
        parse_request_head(b"GET / HTTP/1.1\r\nHost: a\r\na\r\nA: 1\r\n\r\n", ListenerLimits())


@pytest.mark.parametrize(
    "wrong",
    [(), (b"", (), (), []), (b"i", (b"", b""), (), [0]), (b"", (b"",), (), 1)],
)
def test_the_compiled_function_refuses_wrong_arguments(wrong: tuple[Any, ...]) -> None:
    if not access_line.COMPILED:
        pytest.skip("without a compiler")
    with pytest.raises((TypeError, ValueError)):
        line_formats.fill(*wrong)


def test_values_of_the_wrong_type_are_left_to_the_function_in_python() -> None:
    if not access_line.COMPILED:
        pytest.skip("without a compiler")
    for kind in b"btjlqizumMrRsS":
        for value in (None, 1.5, -1, 2**70, float("nan"), float("inf"), "x"):
            assert line_formats.fill(bytes([kind]), (b"a", b"b"), (b"",), [value] * 3) in (
                None,
                b"a1.500b",
                b"a1500.00b",
                b"a1970-01-01T00:00:01.500Zb",
            )  # type: ignore[comparison-overlap, arg-type]
        assert line_formats.fill(bytes([kind]), (b"a", b"b"), (b"",), []) is None
