"""Converts the rule of a router into conditions of the configuration file.

The rule has the syntax of Traefik 3, such as Host(`a.example`) && !Path(`/b`). It may also use matchers of Traefik 2.
"""

import functools
import json
import re
from typing import Final, NamedTuple

from balancer.config.labels.conditions import Conditions, both, negated, one_of
from balancer.config.labels.matchers import MATCHERS
from balancer.config.labels.options import LabelError
from balancer.config.schema.scalars import shown

DEPTH_MAX: Final = 50
"""The maximum depth of parentheses and negations. Real rules have fewer than five levels. The limit protects the stack.
"""
BYTES_MAX: Final = 64 * 1024
# The maximum number of parsed rules in the cache. A container event usually leaves most rules unchanged.
REMEMBERED: Final = 8192

_TOKEN = re.compile(
    r"""\s*(?:(?P<word>[A-Za-z]+)|(?P<sign>&&|\|\||[!(),])|(?P<text>`[^`]*`|"(?:[^"\\]|\\.)*")|(?P<wrong>\S))""",
    re.ASCII | re.DOTALL,
)
_BY_NAME: Final = {name.lower(): make for name, make in MATCHERS.items()}


class _Token(NamedTuple):
    kind: str  # word, sign or text; "" at the end
    text: str


_END = _Token("", "the end")


@functools.lru_cache(REMEMBERED)
def conditions_of(rule: str) -> Conditions:
    """Return the conditions of `rule`. Later calls return the same object, so callers must not change it."""
    if len(rule) > BYTES_MAX:
        raise LabelError(f"the rule has {len(rule):,} characters; at most {BYTES_MAX:,} are possible")
    return _Parser(rule).whole()


def _tokens(rule: str) -> list[_Token]:
    found: list[_Token] = []
    for match in _TOKEN.finditer(rule.rstrip()):
        kind = match.lastgroup or ""
        text = match[kind]
        if kind == "wrong":
            # Whether the error is inside an unquoted value, as in Host(a.example).
            in_value = text in "'`\"" or (bool(found) and found[-1].kind == "word")
            hint = "write the values between ` and `" if in_value else "join matchers by && or ||"
            raise LabelError(f"the rule has {shown(text)} at character {match.start(kind) + 1}; {hint}")
        found.append(_Token(kind, _unquoted(text) if kind == "text" else text))
    return found


def _unquoted(text: str) -> str:
    if text.startswith("`"):
        return text[1:-1]
    try:
        return str(json.loads(text))
    except ValueError:
        raise LabelError(f"{shown(text)} has an unknown escape; write the value between ` and `") from None


class _Parser:
    """Reads the tokens of one rule. `&&` binds stronger than `||`, and `!` is the strongest."""

    def __init__(self, rule: str) -> None:
        self._tokens = _tokens(rule)
        self._at = 0
        self._depth = 0

    def whole(self) -> Conditions:
        if not self._tokens:
            raise LabelError("the rule is empty; write, for example, Host(`example.com`)")
        found = self._either()
        if self._next is not _END:
            raise LabelError(f"the rule has {shown(self._next.text)} where && or || is expected")
        return found

    @property
    def _next(self) -> _Token:
        return self._tokens[self._at] if self._at < len(self._tokens) else _END

    def _skips(self, sign: str) -> bool:
        found = self._next == _Token("sign", sign)
        self._at += found
        return found

    def _need(self, sign: str) -> None:
        if not self._skips(sign):
            raise LabelError(f"the rule has {shown(self._next.text)} where {sign} is due")

    def _either(self) -> Conditions:
        parts = [self._all()]
        while self._skips("||"):
            parts.append(self._all())
        return parts[0] if len(parts) == 1 else one_of(parts)

    def _all(self) -> Conditions:
        found = self._single()
        while self._skips("&&"):
            found = both(found, self._single())
        return found

    def _single(self) -> Conditions:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise LabelError(f"the rule has more than {DEPTH_MAX} parentheses inside each other")
        if self._skips("!"):
            found = negated(self._single())
        elif self._skips("("):
            found = self._either()
            self._need(")")
        else:
            found = self._matcher()
        self._depth -= 1
        return found

    def _matcher(self) -> Conditions:
        token = self._next
        make = _BY_NAME.get(token.text.lower()) if token.kind == "word" else None
        if make is None:
            raise LabelError(f"the rule has {shown(token.text)} where a matcher is expected: {', '.join(MATCHERS)}")
        self._at += 1
        self._need("(")
        values = [self._value()]
        while self._skips(","):
            values.append(self._value())
        self._need(")")
        if not all(values):
            raise LabelError(f"{token.text} has an empty value")
        return make(values)

    def _value(self) -> str:
        token = self._next
        if token.kind != "text":
            # If the label is in double quotes, a shell runs the text between two backticks as a command. Only `Host()`
            # remains.
            hint = "; in a shell, write the whole label in single quotes" if token.text == ")" else ""
            raise LabelError(f"the rule has {shown(token.text)} where a value between ` and ` is expected{hint}")
        self._at += 1
        return token.text
