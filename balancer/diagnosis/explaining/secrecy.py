"""Decides which texts of the configuration an explanation may contain.

The file can contain passwords and keys in header fields, conditions and lookup tables. Some users of the admin API may
have no right to read this file. The name of a field does not show whether its value is secret: for example,
`X-Origin-Verify` often holds a secret.

Invariant: the admin API hides such a value unless it is known to be harmless.
"""

import re
from typing import Final

from balancer.config.model.value_names import PLACEHOLDER, named

HIDDEN: Final = "(hidden)"

_PUBLIC_FIELDS: Final = re.compile(
    r"accept(?:-[a-z]+)?|access-control-[a-z-]+|age|allow|alt-svc|(?:cdn-)?cache-control|content-[a-z-]+"
    r"|cross-origin-[a-z-]+|expires|host|location|origin|permissions-policy|pragma|referrer-policy|retry-after|server"
    r"|strict-transport-security|upgrade|user-agent|vary|x-content-type-options|x-frame-options|x-real-ip"
    r"|x-forwarded-(?:for|host|port|prefix|proto|scheme|ssl)|x-requested-with|x-robots-tag|x-xss-protection"
)
_PUBLIC_VALUES: Final = frozenset(("client", "host", "method", "path", "port", "scheme", "tls.verify"))
# Harmless texts: switches such as `true`, and the punctuation in a text such as `{scheme}://{host}`.
_TRIVIAL: Final = re.compile(r"\w{0,2}|true|false|yes|off|[ *:/,;=.-]{1,8}", re.IGNORECASE)


class Secrecy:
    """`reveals` means that the user can read the configuration file anyway, so nothing is hidden."""

    def __init__(self, *, reveals: bool) -> None:
        self.reveals = reveals

    def shows_field(self, name: str, text: str) -> bool:
        """Whether the value of a header field may be shown, if the file sets the field to `text`."""
        if self.reveals or _PUBLIC_FIELDS.fullmatch(name.lower()):
            return True
        return self.shows_result(text) and _TRIVIAL.fullmatch(PLACEHOLDER.sub(_doubled_braces, text)) is not None

    def shows_wanted(self, key: str, name: str, wanted: str) -> bool:
        """Whether to show the value that the condition `key`, such as `cookies`, requires for `name`."""
        if self.reveals or _TRIVIAL.fullmatch(wanted):
            return True
        if key.startswith("values"):
            return _PUBLIC_VALUES.issuperset(named(name))
        return key.startswith("headers") and _PUBLIC_FIELDS.fullmatch(name) is not None

    def shows_result(self, text: str) -> bool:
        """Whether `text` may be shown with its placeholders filled. Only placeholders for lookup tables can insert
        secrets from the file.
        """
        return self.reveals or not any(name.startswith("map.") for name in named(text))


def _doubled_braces(found: re.Match[str]) -> str:
    return found[0] if found["literal"] else ""
