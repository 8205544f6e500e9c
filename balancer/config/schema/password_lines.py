"""Reads users and their passwords as `htpasswd` writes them: a line `NAME:HASH` for each user.

This module knows all kinds of hashes that nginx accepts. Problems name the number of a line and never its content,
because a line can contain a password.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from balancer.disk.text_encoding import as_utf8, is_utf8

_BASE: Final = rb"[./0-9A-Za-z]"
_control: Final = re.compile(rb"[\x00-\x1f\x7f]").search
_SHOWN_MAX: Final = 5  # a message lists at most this many line numbers
_PLAIN: Final = b"{PLAIN}"
_OLD_ENCODING: Final = (
    "not in UTF-8, but browsers send names and passwords in UTF-8, so this login fails; save the file as UTF-8"
)
_NEW_HASH: Final = "make a new one with `htpasswd -B FILE NAME`"
SLOW_COST: Final = 14
"""If a bcrypt hash has at least this cost, checking a password takes more than a second."""
SLOW_ROUNDS: Final = 500_000
"""If a SHA-crypt hash has at least this number of rounds, checking a password takes about a second or more."""


class Kind(NamedTuple):
    """A kind of hash. `weak` is the reason not to use it any more."""

    pattern: re.Pattern[bytes]
    weak: str = ""
    is_slow: bool = True  # a check takes many rounds of hashing


KINDS: Final = {
    "bcrypt": Kind(re.compile(rb"\$2[aby]\$(?P<cost>\d\d)\$" + _BASE + rb"{53}")),
    "sha256": Kind(re.compile(rb"\$5\$(?:rounds=(?P<rounds>\d+)\$)?[^$]{0,16}\$" + _BASE + rb"{43}")),
    "sha512": Kind(re.compile(rb"\$6\$(?:rounds=(?P<rounds>\d+)\$)?[^$]{0,16}\$" + _BASE + rb"{86}")),
    "yescrypt": Kind(re.compile(rb"\$y\$" + _BASE + rb"+\$" + _BASE + rb"{0,86}\$" + _BASE + rb"{43}")),
    "apr1": Kind(re.compile(rb"\$apr1\$[^$]{0,8}\$" + _BASE + rb"{22}")),
    "md5": Kind(re.compile(rb"\$1\$[^$]{0,8}\$" + _BASE + rb"{22}")),
    "{SHA}": Kind(
        re.compile(rb"\{SHA\}[+/0-9A-Za-z]{27}="), weak="is fast to guess, because it has no salt", is_slow=False
    ),
    "{SSHA}": Kind(re.compile(rb"\{SSHA\}[+/0-9A-Za-z]{28,}={0,2}"), weak="is fast to guess", is_slow=False),
    "{PLAIN}": Kind(re.compile(rb"\{PLAIN\}.*"), weak="is the password itself", is_slow=False),
    "crypt": Kind(re.compile(_BASE + rb"{13}"), weak="covers only the first 8 characters of the password"),
}
"""The kinds by name."""


def kind_of(stored: bytes) -> str:
    for name, kind in KINDS.items():
        if kind.pattern.fullmatch(stored):
            return name
    return ""


def read_line(line: bytes) -> tuple[bytes, bytes]:
    """Return the name and the hash in a line. Anything after a second colon is a comment. Raises ValueError."""
    name, colon, rest = line.partition(b":")
    stored = rest if rest.startswith(_PLAIN) else rest.partition(b":")[0]
    if not colon or not name:
        raise ValueError("not of the form NAME:HASH; `htpasswd -nB NAME` prints such a line")
    if _control(name):
        raise ValueError("a control character in the name; remove it")
    if not kind_of(stored):
        raise ValueError(f"no hash that the balancer can read; {_NEW_HASH}")
    return name, stored


class PasswordLines(NamedTuple):
    """The users of a file. `wrong` and `doubts` have problems by line. Users in `wrong` lines cannot log in."""

    users: Mapping[bytes, bytes]
    wrong: tuple[tuple[int, str], ...]
    doubts: tuple[tuple[int, str], ...]


def read_lines(content: bytes, *, thorough: bool = False) -> PasswordLines:
    """Read the users from the content of a file. Empty lines and comments (`#`) are skipped. If a name has two lines,
    the first one counts, as in Apache and nginx. With `thorough`, valid hashes that are weak or slow cause warnings
    (`doubts`). O(lines), about 5 µs for each.
    """
    users: dict[bytes, bytes] = {}
    wrong: list[tuple[int, str]] = []
    doubts: list[tuple[int, str]] = []
    for number, raw in enumerate(as_utf8(content).splitlines(), start=1):
        line = raw.strip(b" \t")
        if not line or line.startswith(b"#"):
            continue
        try:
            name, stored = read_line(line)
        except ValueError as error:
            wrong.append((number, str(error)))
            continue
        if name in users:
            doubts.append((number, "no effect, because an earlier line has the same name; remove one of the two"))
            continue
        users[name] = stored
        if not is_utf8(name) or (stored.startswith(_PLAIN) and not is_utf8(stored)):
            doubts.append((number, _OLD_ENCODING))
        if thorough:
            doubts += ((number, doubt) for doubt in doubts_about(stored))
    return PasswordLines(users, tuple(wrong), tuple(doubts))


def doubts_about(stored: bytes) -> Iterator[str]:
    """Yield the reasons why the valid hash `stored` should be replaced: it is weak, or its check is slow."""
    kind = KINDS[kind_of(stored)]
    if kind.weak:
        yield f"an old kind of hash, which {kind.weak}; {_NEW_HASH}"
    found = kind.pattern.fullmatch(stored)
    numbers = {} if found is None else found.groupdict()
    if int(numbers.get("cost") or 0) >= SLOW_COST or int(numbers.get("rounds") or 0) >= SLOW_ROUNDS:
        yield f"a hash that takes a second or more to check; {_NEW_HASH}"


def summary(problems: tuple[tuple[int, str], ...]) -> Iterator[str]:
    """Yield one text for each kind of problem, with the numbers of its lines."""
    lines: dict[str, list[int]] = {}
    for number, text in problems:
        lines.setdefault(text, []).append(number)
    for text, numbers in lines.items():
        shown = ", ".join(map(str, numbers[:_SHOWN_MAX]))
        more = f" and {len(numbers) - _SHOWN_MAX:,} more" if len(numbers) > _SHOWN_MAX else ""
        yield f"{'line' if len(numbers) == 1 else 'lines'} {shown}{more}: {text}"
