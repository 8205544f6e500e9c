"""Reads a configuration of HAProxy into sections of lines, and lines into words (its manual, sections 2.1 to 2.3)."""

import re
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec import Struct, field

from balancer.migration.directives import Directives
from balancer.migration.plan import MigrationError, Place
from balancer.migration.source_files import SourceFiles, refuse_template
from balancer.migration.units import seconds
from balancer.migration.variables import Environment, stand_in
from balancer.migration.words import tracked, use

_SPECIAL: Final = re.compile(
    r"\\(?P<escaped>.)|\$\{(?P<braced>[A-Za-z_]\w*)(?:-(?P<default>[^}]*))?\}|\$(?P<plain>[A-Za-z_]\w*)"
)
"""An escape or a variable."""
_PIECE: Final = re.compile(
    r"(?P<space>[ \t]+)|(?P<comment>#.*)|'(?P<strong>[^']*)'|\"(?P<weak>(?:\\.|[^\"\\])*)\""
    r"|(?P<bare>(?:\\.|[^ \t#'\"\\])+|.)"
)
"""A part of a line: a space, a comment, or a piece of a word, which can be in quotes."""
# For each keyword: how many words come before the address in its line.
_ADDRESSES: Final = {"bind": 1, "nameserver": 2, "server": 2, "server-template": 3}
_ESCAPES: Final = {"n": "\n", "r": "\r", "t": "\t"}
_OLD_TIMEOUTS: Final = {"clitimeout": "client", "contimeout": "connect", "srvtimeout": "server"}


class Line(Struct):
    """`reason` is why the part with this line must stay closed. `is_idle`: its condition is false at some listener.

    `in_effect` is False if later lines replace it in all sections that were read, and None if no section has read it.
    """

    name: str
    args: list[str]
    place: Place
    reason: str = ""
    is_idle: bool = False
    in_effect: bool | None = None

    @property
    def condition(self) -> list[str]:
        """The words of the condition at the end of the line, with `if` or `unless`. Empty without a condition."""
        at = next((at for at, word in enumerate(self.args) if at and word in ("if", "unless")), len(self.args))
        return self.args[at:]


class Section(Struct):
    """A section with its lines. The lines of `defaults` also apply to it."""

    kind: str
    name: str
    place: Place
    lines: list[Line] = field(default_factory=list)
    defaults: Section | None = None

    def all(self, *names: str) -> list[Line]:
        """Return the lines of this section, without those of `defaults`, that begin with one of `names`."""
        return [line for line in self.lines if line.name in names]

    @property
    def heading(self) -> str:
        """The heading for this section in the comments of the result."""
        title = f"{self.kind.capitalize()} {self.name}".rstrip()
        return f"{title} ({self.place.file}:{self.place.line})"

    @property
    def disabled(self) -> bool:
        return self.last("disabled") is not None and self.last("enabled") is None

    @property
    def layers(self) -> list[Section]:
        """The sections whose lines apply to this section. `defaults` come first."""
        return [*(self.defaults.layers if self.defaults is not None else ()), self]

    def each(self, *names: str) -> list[Line]:
        """Return the lines that begin with one of `names`. Lines of `defaults` come first."""
        return [line for section in self.layers for line in section.all(*names)]

    def own_or_default(self, name: str) -> list[Line]:
        """Return the lines `name` of the last layer that has some. The lines of other layers have no effect."""
        found = [lines for section in self.layers if (lines := section.all(name))]
        use(*(word for lines in found[:-1] for line in lines for word in line.args))
        return found[-1] if found else []

    def _lines(self, names: Sequence[str]) -> list[Line]:
        return [line for line in self.each(names[0]) if line.args[: len(names) - 1] == list(names[1:])]

    def ignore(self, *beginnings: Sequence[str]) -> None:
        """Mark the lines that begin with these words, because HAProxy ignores them in this section."""
        use(*(word for names in beginnings for line in self._lines(names) for word in line.args))

    def last(self, *names: str) -> Line | None:
        """Return the last line that begins with the words `names`, or None. Lines of `defaults` count, too.

        Marks `names`. Another section may still need a line of `defaults` that this section replaces.
        """
        lines = self._lines(names)
        for line in lines:
            use(*line.args[: len(names) - 1])
            line.in_effect = bool(line.in_effect) or line is lines[-1]
        return lines[-1] if lines else None

    def value(self, *names: str) -> str:
        """Return the word after `names` in the last line that begins with them, or ""."""
        line = self.last(*names)
        return line.args[len(names) - 1] if line is not None and len(line.args) >= len(names) else ""

    def parsed[Value](self, names: Sequence[str], parse: Callable[[str], Value | None]) -> Value | None:
        """Return the parsed word after `names`, or None. Marks the word if `parse` understands it."""
        word = self.value(*names)
        value = parse(word) if word else None
        if value is not None:
            use(word)
        return value

    def take(self, *names: str) -> str:
        return use(self.value(*names))

    def choice(self, names: Sequence[str], *known: str) -> str:
        """Return the word after `names` if it is one of `known`, and otherwise ""."""
        return self.parsed(names, {word: word for word in known}.get) or ""

    def timeout(self, name: str) -> float:
        """Return the value of `timeout NAME` in seconds, or 0 if there is none."""
        return self.parsed(["timeout", name], milliseconds) or 0.0

    def option(self, name: str) -> Line | None:
        """Return the last `option NAME` line. Return None if the option is missing or a later line switches it off."""
        on, off = self.last("option", name), self.last("no", "option", name)
        if on is not None and off is not None and off.place.line > on.place.line:
            use(*on.args)
            return None
        return on

    @property
    def mode(self) -> str:
        """The protocol of the section: `http` or `tcp`.

        HAProxy's default is `tcp`. But a file without a `defaults` section is usually a part of a larger configuration
        for HTTP, so its default is `http` here.
        """
        return self.choice(["mode"], "http", "tcp") or ("http" if self.defaults is None else "tcp")


def milliseconds(text: str) -> float | None:
    """Return the seconds of a duration whose default unit is milliseconds, or None if `text` is no duration."""
    return seconds(text, "ms")


def read(files: SourceFiles, environment: Environment, kinds: Directives) -> list[Section]:
    """Return the sections of the main file. Each begins with a word in `kinds`. Raises MigrationError."""
    name = files.name(files.main)
    sections: list[Section] = []
    defaults: dict[str, Section] = {}
    latest: Section | None = None
    whole = files.read(files.main)
    refuse_template(whole, name)
    for number, text in enumerate(whole.splitlines(), 1):
        expanded = _PIECE.sub(partial(_expanded, environment=environment), text)
        words = tracked(_words(expanded, environment))
        if not words:
            continue
        if len(words) == 3 and (words[0] == "setenv" or (words[0] == "presetenv" and not environment.is_set(words[1]))):
            environment.define(words[1], str(words[2]))
        shown = " ".join(text.split())
        shown = re.sub(r"(^stats auth [^:]*:|insecure-password ).*", r"\1...", shown)  # reports quote the line
        place = Place(name, number, shown if len(shown) <= 80 else shown[:77] + "...")
        if kinds.guard(words[0]):
            if not sections:
                raise MigrationError(f"{name}:{number}: {words[0]} is before the first section, such as `frontend web`")
            if words[0] in _OLD_TIMEOUTS:
                words[:1] = ["timeout", _OLD_TIMEOUTS[words[0]]]
            sections[-1].lines.append(Line(str(words[0]), words[1:], place))
            continue
        rest = words[2:]
        if words[:2] == ["defaults", "from"]:
            words, rest = words[:1], words[1:]
        section = Section(str(words[0]), "".join(words[1:2]), place)
        if words[0] in ("frontend", "backend", "listen"):
            section.defaults = latest
        if rest[:1] == ["from"] and len(rest) == 2 and rest[1] in defaults:
            section.defaults = defaults[rest[1]]
        elif rest[:1] == ["from"]:
            section.lines.append(Line("from", rest[1:], place))
        elif rest:  # old versions have the address here: `listen stats :1936`
            is_address = words[0] in ("frontend", "listen") and ":" in rest[0]
            section.lines.append(Line("bind", rest, place) if is_address else Line(str(rest[0]), rest[1:], place))
        if words[0] == "defaults":
            latest = defaults[section.name] = section
        sections.append(section)
    return sections


def _expanded(piece: re.Match[str], environment: Environment) -> str:
    """Insert the values that can be several words: `"${NAME[*]}"`, and a `${NAME}` that `envsubst` replaces."""
    if found := re.fullmatch(r'"\$\{(\w+)\[\*\]\}"', piece[0]):
        return environment.copy(found[1], "") if environment.is_set(found[1]) else f'"${found[1]}"'
    found = re.fullmatch(r"\$\{(\w+)\}", piece[0])
    return environment.copy(found[1], "") if found and environment.is_literal(found[1]) else piece[0]


def _words(text: str, environment: Environment) -> list[str]:
    """Split a line into words. Quotes, escapes and variables have the same meaning as in a shell."""
    words: list[str] = []
    word: str | None = None
    for piece in _PIECE.finditer(text):
        if piece["comment"]:
            break
        if piece["space"]:
            words += [] if word is None else [word]
            word = None
        elif piece["strong"] is not None:
            word = (word or "") + piece["strong"]
        else:
            filled = partial(_filled, environment=environment, before=words, quoted=piece["weak"] is not None)
            word = (word or "") + _SPECIAL.sub(filled, piece["weak"] or piece["bare"] or "")
    return words if word is None else [*words, word]


def _filled(found: re.Match[str], environment: Environment, before: list[str], *, quoted: bool) -> str:
    """Return the text that replaces an escape or a variable. `before` has the earlier words of the line.

    Outside of quotes and addresses, only `${NAME}` counts as a variable, and `$NAME` does not. So a password hash such
    as `$5$salt$...` stays as it is.
    """
    char, name = found["escaped"], found["braced"] or found["plain"]
    if char is not None:
        # Other backslashes and dollar signs are normal text, as in `\.php`.
        is_escape = char in "\\\"'# ntr" or (quoted and char == "$")
        return _ESCAPES.get(char, char) if is_escape else found[0]
    is_address = bool(before) and _ADDRESSES.get(before[0]) == len(before)
    if not (quoted or found["braced"] or is_address):
        return found[0]
    is_own = before[:1] == ["bind"] and re.search(r"(?:IP|HOST|ADDR|ADDRESS|BIND|LISTEN)$", name, re.IGNORECASE)
    return environment.reference(name, found["default"] or "", "127.0.0.1" if is_own else stand_in(name))
