"""Recognises NTLM, whose steps must share one connection. Kerberos needs no such connection, although both can come
as the scheme Negotiate (RFC 4559).
"""

import binascii
import re
from typing import Final

_FIELD: Final = re.compile(rb"\r\n(?:(?:proxy-)?authorization|(?:www|proxy)-authenticate):([^\r]*)", re.IGNORECASE)
_QUOTED: Final = re.compile(rb'"(?:[^"\\]|\\.)*"?')
_SCHEME: Final = re.compile(rb"([A-Za-z0-9-]+)(?:[ \t]+([A-Za-z0-9+/]*)|\Z)").match
_MEMBERS_MAX: Final = 32  # of one field; this bounds the work, and Digest has about ten
_SIGNATURE: Final = b"NTLMSSP\0"  # begins each message of NTLM, also inside SPNEGO


def needs_ntlm(raw: bytes) -> bool:
    """Whether a head has a step of NTLM, or offers no other login. O(head).

    A client that chooses NTLM among several offers is recognised by its next request.
    """
    schemes = set()
    for value in _FIELD.findall(raw):
        for member in _QUOTED.sub(b"", value).split(b",", _MEMBERS_MAX):
            match = _SCHEME(member.strip(b" \t"))
            if match is None:  # a parameter of the previous scheme
                continue
            scheme = match[1].lower()
            if match[2] and _is_step(scheme, match[2]):
                return True
            schemes.add(scheme)
    return schemes == {b"ntlm"}


def _is_step(scheme: bytes, token: bytes) -> bool:
    if not scheme.startswith(b"nego"):
        return scheme == b"ntlm"
    padded = token + b"A" * (-len(token) % 4)
    return _SIGNATURE in binascii.a2b_base64(padded)
