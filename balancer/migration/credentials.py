"""Recognises passwords, their hashes and tokens in the result of an import.

The whole text is searched, because its comments quote the original. A false alarm only makes a file private.
"""

import re
from typing import Final

_FORMS: Final = (
    r"\{(?:PLAIN|S?SHA)\}|\$(?:apr1|2[abxy]?|[156y]|argon2\w*)\$",  # entries of htpasswd
    r"\busers['\"]?[:=][\s\['\"-]*[^\s:]+:\S",  # also those without a prefix
    r"\bsend: .*(?:AUTH|LOGIN|PASS) |\bsend_hex: ",  # bytes can be any login
    r"://[^\s/@:]*:[^\s/@]+@",  # in a URL
    r"\b(?:Basic|Bearer) [\w+/=.~-]{4}",
    # A field or parameter with a fixed value, not one of the request or the environment.
    (
        r"(?:authorization|passw(?:or)?d|_pass|secret|token|[_-]key|apikey|-auth)"
        r"\}?['\"]?(?:: |=)[\['\"]*(?!\$?\{)[^\s\['\"]"
    ),
)
_CREDENTIAL: Final = re.compile("|".join(_FORMS), re.IGNORECASE)


def has_credentials(text: str) -> bool:
    return _CREDENTIAL.search(text) is not None
