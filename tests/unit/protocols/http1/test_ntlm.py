"""Only NTLM needs one connection for all its steps."""

from base64 import b64encode

import pytest

from balancer.protocols.http1.ntlm import needs_ntlm


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        (b"Authorization: NTLM TlRMTVNTUAAB", True),
        (b"proxy-authorization:ntlm a", True),
        (b"WWW-Authenticate: NTLM", True),
        (b'WWW-Authenticate: Basic realm="a", Negotiate TlRMTVNTUAAC', True),
        (b"Authorization: Negotiate YIIAA", False),
        (b"WWW-Authenticate: Negotiate", False),
        (b"WWW-Authenticate: Negotiate\r\nWWW-Authenticate: NTLM", False),
        (b'WWW-Authenticate: NTLM, Basic realm="a, NTLM b", charset="UTF-8"', False),
    ],
)
def test_a_step_of_ntlm_or_its_sole_offer_is_recognised(lines: bytes, expected: bool) -> None:
    assert needs_ntlm(b"first line\r\n%b\r\n\r\n" % lines) is expected


@pytest.mark.parametrize("offset", [0, 34, 35, 36])
def test_ntlm_is_found_at_any_place_in_a_token_of_negotiate(offset: int) -> None:
    token = b64encode(bytes(offset) + b"NTLMSSP\0\1")
    assert needs_ntlm(b"first line\r\nAuthorization: Negotiate %b\r\n\r\n" % token)
