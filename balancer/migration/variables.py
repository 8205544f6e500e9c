"""References to environment variables in the texts of a plan.

In our configuration, a `$` can begin such a reference, but foreign texts may contain `$` with another meaning. So
readers mark references with characters that no configuration contains. The writer replaces them by `${NAME:-value}`.
"""

import re
import secrets
from collections.abc import Collection, Mapping
from typing import Final

_START, _MIDDLE, _END = "\ue000", "\ue001", "\ue002"
# The groups are the name, the default for our configuration, and the present value of the variable.
_MARKED: Final = re.compile(f"{_START}([^{_MIDDLE}]*){_MIDDLE}([^{_MIDDLE}]*){_MIDDLE}([^{_END}]*){_END}")
_SHORTENED: Final = re.compile(rf"{_START}(\w*)[^{_END}]*?\.\.\.")  # the end of a long line was cut off inside it
_REMAINS: Final = re.compile(rf"(?i)[{_START}-{_END}]|%EE%80%8[012]|\\ue00[012]")

REFERENCE: Final = f"{_START}[^{_END}]*{_END}"


class Environment:
    """The environment of the import command.

    If a variable is not set, the import guesses a value. It needs a value to check the generated configuration.
    `guesses` replace the usual guesses. A variable with a value stays a reference only if it is in `kept`, and one
    without unless it is in `fixed`.
    """

    def __init__(
        self,
        values: Mapping[str, str],
        guesses: Mapping[str, str],
        *,
        kept: Collection[str] = (),
        fixed: Collection[str] = (),
    ) -> None:
        self._values = dict(values)
        self._guesses = guesses
        self._kept = kept
        self._fixed = fixed
        self._defined: set[str] = set()
        self.unset: dict[str, str] = {}
        self.copied: set[str] = set()

    def define(self, name: str, value: str) -> None:
        """Add a variable that the original sets itself. The balancer will not have it, so it is never a reference."""
        self._values[name] = value
        self._defined.add(name)

    def is_literal(self, name: str) -> bool:
        """Whether the variable is set, and its value takes its place."""
        return name in self._defined or (self.is_set(name) and name not in self._kept)

    def is_set(self, name: str) -> bool:
        return name in self._values

    def value(self, name: str) -> str:
        """Return the present value of a variable, or "" if it is not set."""
        return self._values.get(name, "")

    def copy(self, name: str, default: str) -> str:
        """Return the value for a place where no reference can stand, and record this for a note."""
        if name not in self._defined:
            self.copied.add(name)
        return self._values.get(name, default)

    def guess(self, name: str, stand_in: str) -> str:
        """Return the value for a variable that is not set, and record this for a note."""
        return self.unset.setdefault(name, self._guesses.get(name, stand_in))

    def reference(self, name: str, default: str = "", stand_in: str = "") -> str:
        """Return a reference to the variable `name`, or its value if it cannot stay a reference.

        `default` is the value that the original uses if the variable is not set. `stand_in` is a guess for a variable
        without a value and without a default.
        """
        if self.is_literal(name) or (default and name not in self._kept):
            return self.copy(name, default)
        if not self.value(name) and not default:
            default = self.guess(name, stand_in)
        if name in self._fixed:
            return default
        return _reference(name, default, self.value(name) or default)


def guessed_in(text: str, guesses: Mapping[str, str]) -> list[str]:
    """Return the variables whose guesses occur in `text`, also in patterns. Skip numbers and addresses."""
    text = text.replace("\\", "")
    return [name for name, value in guesses.items() if re.search("[a-z]", value) and value in text]


def random_guess(stand_in: str) -> str:
    """Return a replacement for `stand_in` that no client can know."""
    return f"{'/' * stand_in.startswith('/')}unset-{secrets.token_hex(12)}"


def is_garbled(text: str) -> bool:
    """Whether a finished text has the remains of a reference that a reader has cut or escaped."""
    return _REMAINS.search(text) is not None


def _reference(name: str, default: str, value: str) -> str:
    return f"{_START}{name}{_MIDDLE}{default}{_MIDDLE}{value}{_END}"


def filled(text: str) -> str:
    """Return `text` with the present values of its variables, for code that has to parse the text."""
    return _MARKED.sub(lambda found: found[3], text)


def stand_in(name: str) -> str:
    """Guess a possible value for a variable that is not set. The guess depends on the name of the variable."""
    word = name.upper()
    plain_name = name.lower().replace("_", "-")
    if "PORT" in word:
        return "8080"
    if "MAIL" in word:
        return "admin@example.com"
    if re.search(r"(URI|PATH|PREFIX|DIR|FOLDER|ROOT|FILE|CERT|KEY)$", word):
        return f"/{plain_name}"
    return "1" if re.search(r"(SIZE|TIMEOUT|COUNT|WEIGHT|CONNECTIONS)$", word) else f"{plain_name}.invalid"


def has_reference(text: str) -> bool:
    return _START in text


def with_port(address: str, port: int) -> str:
    """Return the address of a backend. Add `port` if the address has no port, even after variables are replaced."""
    if re.search(r":\d+$", filled(address)):
        return address
    whole = _MARKED.fullmatch(address)
    if whole is not None and whole[2]:
        return _reference(whole[1], f"{whole[2]}:{port}", whole[3])
    return f"{address.rstrip(':')}:{port}"


def written(text: str) -> str:
    """Return `text` for our configuration, with `${NAME:-value}` for each reference."""
    escaped = text.replace("$$", "$$$$").replace("${", "$${")
    return _MARKED.sub(lambda found: f"${{{found[1]}{':-' * bool(found[2])}{found[2]}}}", escaped)


def readable(text: str) -> str:
    """Return `text` for comments and messages, with `$NAME` for each reference."""
    return _SHORTENED.sub(lambda found: f"${found[1]}...", _MARKED.sub(lambda found: f"${found[1]}", text))


def plain(text: str) -> str:
    """Return `text` for names and comments, with the name in lower case for each reference."""
    return _MARKED.sub(lambda found: found[1].lower(), text)
