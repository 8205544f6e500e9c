"""Conditional requests. The comparison with nginx is in tests/integration/sites/test_files_like_nginx.py."""

import pytest

from balancer.config.model import ListenerLimits
from balancer.protocols.http1.conditions import Verdict, judge, range_is_current
from balancer.protocols.http1.message import RequestHead
from balancer.protocols.http1.request import parse_request_head

ETAG = b'"5e0-10"'
MODIFIED = 784_111_777
DATE = "Sun, 06 Nov 1994 08:49:37 GMT"
LATER = "Sun, 06 Nov 1994 08:49:38 GMT"


def head(*fields: str) -> RequestHead:
    lines = "".join(f"{field}\r\n" for field in fields)
    return parse_request_head(f"GET / HTTP/1.1\r\nHost: a\r\n{lines}\r\n".encode(), ListenerLimits())


@pytest.mark.parametrize(
    ("fields", "verdict"),
    [
        ([], Verdict.SEND),
        (['If-None-Match: "x", W/"5e0-10"'], Verdict.NOT_MODIFIED),
        (['If-None-Match: "x"', 'If-None-Match: "5e0-10"'], Verdict.NOT_MODIFIED),
        (["If-None-Match: 5e0-10"], Verdict.SEND),
        (["If-None-Match: "], Verdict.SEND),
        ([f"If-Modified-Since: {DATE}"], Verdict.NOT_MODIFIED),
        (["If-Modified-Since: Sunday, 06-Nov-94 08:49:37 GMT"], Verdict.NOT_MODIFIED),
        (["If-Modified-Since: Sun Nov  6 08:49:37 1994"], Verdict.NOT_MODIFIED),
        (['If-None-Match: "5e0-10"', f"If-Modified-Since: {LATER}"], Verdict.NOT_MODIFIED),
        (['If-None-Match: "x"', f"If-Modified-Since: {DATE}"], Verdict.SEND),
        ([f"If-Modified-Since: {LATER}"], Verdict.SEND),
        (["If-Modified-Since: never"], Verdict.SEND),
        (["If-Modified-Since: Sun, 99 Nov 99999 99:99:99 GMT"], Verdict.SEND),
        (["If-Match: *"], Verdict.SEND),
        (['If-Match: W/"5e0-10"'], Verdict.FAILED),
        ([f"If-Unmodified-Since: {DATE}"], Verdict.SEND),
        (["If-Unmodified-Since: Sun, 06 Nov 1994 08:49:36 GMT"], Verdict.FAILED),
        (["If-Unmodified-Since: never"], Verdict.SEND),
    ],
)
def test_conditional_requests_are_evaluated_against_the_etag_and_the_date(fields: list[str], verdict: Verdict) -> None:
    assert judge(head(*fields), ETAG, MODIFIED) is verdict


@pytest.mark.parametrize(
    ("field", "current"),
    [
        ('"5e0-10"', True),
        ('W/"5e0-10"', False),
        ('"x"', False),
        (DATE, True),
        (LATER, False),
        ("x", False),
        ("Sun, 06 Nov 0000 08:49:37 GMT", False),
    ],
)
def test_a_range_is_sent_only_if_the_file_has_not_changed(field: str, current: bool) -> None:
    assert range_is_current(head(f"If-Range: {field}"), ETAG, MODIFIED) is current
    assert range_is_current(head(), ETAG, MODIFIED)


def test_an_unreliable_date_does_not_prove_that_a_file_is_unchanged() -> None:
    assert judge(head(f"If-Modified-Since: {DATE}"), ETAG, MODIFIED, reliable=False) is Verdict.SEND
    assert judge(head('If-None-Match: "5e0-10"'), ETAG, MODIFIED, reliable=False) is Verdict.NOT_MODIFIED
    for field in (f"If-Range: {DATE}", f"If-Unmodified-Since: {DATE}"):
        assert not range_is_current(head(field), ETAG, MODIFIED, reliable=False)
    assert range_is_current(head('If-Range: "5e0-10"'), ETAG, MODIFIED, reliable=False)
