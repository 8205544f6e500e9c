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


REFERENCE: Final = f"{_START}[^{_END}]*{_END}"


class Environment:
    """The environment of the import command.

    If a variable is not set, the import guesses a value. It needs a value to check the generated configuration.
    The guesses for the variables in `secret` get a random part, so that no client can send them.
    """

    def __init__(self, values: Mapping[str, str], secret: Collection[str] = ()) -> None:
        self._values = values
        self._secret = secret
        self.unset: dict[str, str] = {}
        self.copied: set[str] = set()

    def is_set(self, name: str) -> bool:
        return name in self._values

    def value(self, name: str) -> str:
        """Return the present value of a variable, or "" if it is not set."""
        return self._values.get(name, "")

    def copy(self, name: str, default: str) -> str:
        """Return the value for a place where no reference can stand, and record this for a note."""
        self.copied.add(name)
        return self.value(name) or default

    def reference(self, name: str, default: str = "", stand_in: str = "") -> str:
        """Return a reference to the variable `name`.

        `default` is the value that the original uses if the variable is not set. `stand_in` is a guess for a variable
        without a value and without a default.
        """
        if not self._values.get(name) and not default:
            hidden = f"{'/' * stand_in.startswith('/')}unset-{secrets.token_hex(12)}"
            default = self.unset.setdefault(name, hidden if name in self._secret else stand_in)
        return _reference(name, default, self._values.get(name) or default)

    def guessed_in(self, text: str) -> list[str]:
        """Return the variables whose guesses occur in `text`, also in patterns. Skip numbers and addresses."""
        text = text.replace("\\", "")
        return [name for name, value in self.unset.items() if re.search("[a-z]", value) and value in text]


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
