"""The options of one router, service or middleware.

Each method that reads an option also removes it, and raises LabelError if its value is wrong. At the end, `finish`
refuses the options that remain. So no setting of a router is lost without a message.
"""

import re
from collections.abc import Mapping

from balancer.config.schema.scalars import shown
from balancer.errors import BalancerError

_TRUE = frozenset({"1", "t", "T", "true", "TRUE", "True"})
_FALSE = frozenset({"0", "f", "F", "false", "FALSE", "False"})


class LabelError(BalancerError):
    """A label cannot be used. The message has the reason and the correct form."""


def truth(text: str) -> bool:
    """Parse a boolean as Traefik does."""
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise LabelError(f"{shown(text)} is not a boolean; write true or false")


class Options:
    """Options by name. The names are in lower case, except for the names of header fields at their end."""

    def __init__(self, values: Mapping[str, str]) -> None:
        self._left = dict(values)

    def __contains__(self, name: str) -> bool:
        return name in self._left

    def text(self, name: str, default: str = "") -> str:
        return self._left.pop(name, default).strip()

    def words(self, name: str) -> list[str]:
        """Take an option whose value is a comma-separated list of words."""
        return [word for part in self.text(name).split(",") if (word := part.strip())]

    def boolean(self, name: str, *, default: bool = False) -> bool:
        text = self.text(name)
        return truth(text) if text else default

    def number(self, name: str, default: int = 0) -> int:
        text = self.text(name)
        if not text:
            return default
        if not re.fullmatch(r"-?[0-9]{1,18}", text, re.ASCII):
            raise LabelError(f"{name}: {shown(text)} is not a number")
        return int(text)

    def duration(self, name: str) -> str:
        """Take a duration in the form of the configuration file, or "". A number without a unit means seconds."""
        text = self.text(name)
        return f"{text}s" if text.isdecimal() else text

    def below(self, name: str) -> dict[str, str]:
        """Take all options whose names begin with `name` and a dot. The result has only the rest of their names."""
        prefix = name + "."
        found = {option: value for option, value in self._left.items() if option.startswith(prefix)}
        for option in found:
            del self._left[option]
        return {option.removeprefix(prefix): value for option, value in found.items()}

    def ignore(self, *names: str) -> None:
        """Remove options that have no effect in this balancer, so that `finish` does not refuse them."""
        for name in names:
            self._left.pop(name, None)

    def finish(self) -> None:
        if self._left:
            names = ", ".join(sorted(self._left))
            raise LabelError(f"{shown(names)} is not supported here")
