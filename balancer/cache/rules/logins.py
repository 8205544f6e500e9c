"""Recognises logins by the names of header fields and query parameters. docs/how-to/cache.md prints these rules.

No list of whole names can be complete, so the rules look at parts of names. A false match only costs cache hits.
"""

import re
from typing import Final

PARTS: Final = (
    *("account", "assertion", "auth", "bearer", "cert", "consumer", "credential", "csrf", "customer", "email", "hmac"),
    *("identity", "jwt", "key", "logged", "login", "nonce", "oidc", "passw", "principal", "remember", "saml", "secret"),
    *("sess", "signature", "ticket", "token", "user", "xsrf"),
)
# Many harmless words contain these, such as `sidebar`.
WORD_ENDINGS: Final = ("access", "otp", "pass", "pwd", "sid", "sig", "sign", "sso")
# `key` alone is no ending, because public pages have fields such as Surrogate-Key.
RESPONSE_ENDINGS: Final = (
    *("access-key", "api-key", "auth", "auth-key", "authorization", "csrf", "jwt", "nonce", "password", "secret"),
    *("secret-key", "session", "session-id", "session-key", "ticket", "token", "xsrf"),
)

_LOGIN: Final = re.compile(f"{'|'.join(PARTS)}|(?:{'|'.join(WORD_ENDINGS)})(?![a-z])".encode("ascii"))
_OF_BROWSERS: Final = (b"user-agent", b"sec-fetch-user")
_ISSUED: Final = tuple([ending.replace("-", "").encode("ascii") for ending in RESPONSE_ENDINGS])


def is_login(name: bytes) -> bool:
    """Whether a field or parameter of a request may identify a user. `name` must be in lower case."""
    return _LOGIN.search(name) is not None and not name.endswith(_OF_BROWSERS)


def issues_login(name: bytes) -> bool:
    """Whether a field of a response may give the client a token. `name` must be in lower case."""
    return name.translate(None, b"-_").endswith(_ISSUED) and name != b"proxy-authorization"  # which is never stored
