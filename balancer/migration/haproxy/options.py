"""The options in a line of HAProxy, such as `check inter 2s` of a server, or `status 200` of an answer.

Invariant: only `take` and `agree` mark words as used.
"""

import re
from collections.abc import Callable, Iterable
from typing import Final

from balancer.migration.words import use

_FLAGS: Final = re.compile(
    r"(?:no-|force-|send-proxy|check-(?:reuse-pool|send-proxy|sni-auto|ssl)$).*|accept-proxy|agent-check|allow-0rtt"
    r"|backup|check|defer-accept|disabled|enabled|generate-certificates|non-stick|prefer-client-ciphers|quic-force-retry"
    r"|renegotiate|sni-auto|ssl|ssl-reuse|stick|strict-maxconn|strict-sni|tfo|tls-tickets|transparent|v4v6|v6only"
    r"|append-slash|default-errorfiles|drop-query|ignore-empty|keep-query|if-none|default|linger|via-socks4"
)
"""The options that have no value."""
_OPPOSITES: Final = {"enabled": "disabled", "disabled": "enabled"}
PROXY_HEADERS: Final = ("send-proxy", "send-proxy-v2", "send-proxy-v2-ssl", "send-proxy-v2-ssl-cn")


class Options:
    """Options with their values. A later option replaces an earlier one with the same or the opposite name.

    `pairs` has all options in their order. `fields` has the header fields that `hdr NAME VALUE` adds.
    """

    def __init__(self, *lines: Iterable[str]) -> None:
        self.pairs: list[tuple[str, str]] = []
        self.fields: list[tuple[str, str, str]] = []
        self._values: dict[str, str] = {}
        for rest in map(iter, lines):
            for word in rest:
                if word == "hdr":
                    self.fields.append((word, next(rest, ""), next(rest, "")))
                    continue
                self.pairs.append((word, "" if _FLAGS.fullmatch(word) else next(rest, "")))
                self._values.pop(_opposite(word), None)
                self._values[word] = self.pairs[-1][1]

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def get(self, name: str) -> str:
        return self._values.get(name, "")

    def take(self, *names: str) -> str:
        """Mark these options, and those that they replace. Returns the value of the first one that is present."""
        for pair in self.pairs:
            if pair[0] in names or _opposite(pair[0]) in names:
                use(*pair)
        return next((self._values[name] for name in names if name in self), "")

    def flag(self, name: str) -> bool:
        self.take(name)
        return name in self

    def parsed[Value](self, name: str, parse: Callable[[str], Value | None]) -> Value | None:
        """Take an option, but only if `parse` understands its value."""
        value = parse(self.get(name)) if name in self else None
        if value is not None:
            self.take(name)
        return value

    def agree(self, other: Options, *names: str) -> None:
        """Take those of `names` that `other` has with the same value, because they are translated there."""
        self.take(*(name for name in names if self._values.get(name) == other._values.get(name)))


def _opposite(name: str) -> str:
    return _OPPOSITES.get(name) or (name.removeprefix("no-") if name.startswith("no-") else f"no-{name}")


def number(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdecimal() else None
