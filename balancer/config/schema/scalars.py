"""Parsers for single values: the plain scalars of YAML 1.2 core, durations, sizes, percentages and `${NAME}`.

A value stays text until the schema knows its type. These functions then convert it. So `on`, `yes`, `1:30` and `0100`
cause no surprises. `yes` is true only where the schema expects a boolean. A text is used exactly as it was written.
Quotes make no difference, because some programs that write YAML put numbers in quotes.

If a value is wrong, its function raises ValueError. The message has the mistake and the correct form. The rules for
plain scalars are in YAML 1.2.2 section 10.3.2.
"""

import re
from collections.abc import Mapping
from decimal import Decimal

NULLS = frozenset({"", "~", "null", "Null", "NULL"})
_FALSE = frozenset({"false", "False", "FALSE"})
# Words that other tools and YAML 1.1 accept as booleans. Those that `boolean` refuses get a suggestion.
_LOOKS_TRUE = frozenset({"on", "yes", "y", "enable", "enabled", "1"})
_LOOKS_FALSE = frozenset({"off", "no", "n", "disable", "disabled", "0", "none"})
# YAML 1.1 reads `off` as false, so programs that use YAML 1.1 may write `false` instead.
_OFF = _FALSE | {"off", "Off", "OFF"}
_LOOKS_OFF = _LOOKS_FALSE | {"-1", "never", "unlimited", "infinite", "infinity", ".inf"}

_INTEGER = re.compile(r"[-+]?[0-9]+", re.ASCII)
_OCTAL = re.compile(r"0o[0-7]+", re.ASCII)
_HEX = re.compile(r"0x[0-9a-fA-F]+", re.ASCII)
_DIGITS_MAX = 18  # such numbers fit into the signed 64-bit integers of the shared memory and the counters
_WHOLE_FLOAT = re.compile(r"([0-9]+)(?:\.0+)?|([0-9](?:\.[0-9]+)?[eE]\+?[0-9]{1,2})", re.ASCII)
# In some languages a dot separates thousands, so `10.000` could mean 10 or 10000.
_AMBIGUOUS = re.compile(r"([1-9][0-9]{0,2})\.([0-9]{3})", re.ASCII)
_GROUPED = re.compile(r"[0-9]{1,3}(?:([_,' ])[0-9]{3})(?:\1[0-9]{3})*", re.ASCII)
_DURATION = re.compile(r"([0-9]+(?:\.[0-9]+)?) ?([A-Za-zµ]+)", re.ASCII)
_DURATIONS = re.compile(r"(?:([0-9]+)d)? ?(?:([0-9]+)h)? ?(?:([0-9]+)m)? ?(?:([0-9]+(?:\.[0-9]+)?)s)?", re.ASCII)
_NUMBER = re.compile(r"[-+]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]+)?", re.ASCII)
_SHARE = re.compile(r"([0-9]{1,3}(?:\.[0-9]+)?) ?%", re.ASCII)
_SECONDS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
_BYTES = {"B": 1, "KiB": 1024, "MiB": 1024**2, "GiB": 1024**3, "TiB": 1024**4}
# Sizes are limits, so the larger reading of MB refuses nothing that its author meant to allow.
_BINARY_UNITS = {"kB": "KiB", "KB": "KiB", "MB": "MiB", "GB": "GiB", "TB": "TiB"}
_SUBSTITUTION = re.compile(r"\$(?:\$|\{([^}]*)(\}?))")
_VARIABLE = re.compile(r"([A-Za-z_][A-Za-z0-9_]*)(:-(.*))?", re.ASCII | re.DOTALL)
# Text from web pages can have a no-break space after the colon. YAML does not treat this character as a space.
_UNSPACED = re.compile(r"([a-z_0-9]+:)(?:[^\S \t\r\n]+|(?=[^\s:/]))")
_SHOWN_MAX = 60  # a message repeats at most this number of characters of a value


def shown(text: str) -> str:
    """Return `text` for a message: quoted, with escaped control characters, and shortened."""
    cut = text if len(text) <= _SHOWN_MAX else text[:_SHOWN_MAX] + "..."
    return "`" + "".join(char if char.isprintable() else ascii(char)[1:-1] for char in cut) + "`"


def with_space(text: str) -> str:
    """If a text such as `bind:80` lacks a space after the colon, return advice to add it. Otherwise return ""."""
    found = _UNSPACED.match(text)
    return "" if found is None else f"write a space after the colon: {shown(f'{found[1]} {text[found.end() :]}')}"


def boolean(text: str) -> bool:
    lowered = text.lower()
    if is_on(text):
        return True
    if lowered in ("false", "no", "off"):
        return False
    if lowered in _LOOKS_TRUE:
        raise ValueError(f"{shown(text)} is not a boolean here; write true")
    if lowered in _LOOKS_FALSE:
        raise ValueError(f"{shown(text)} is not a boolean here; write false")
    raise ValueError(f"{shown(text)} is not a boolean; write true or false")


def is_on(text: str) -> bool:
    return text.lower() in ("true", "yes", "on")


def is_off(text: str) -> bool:
    """Whether `text` is `off` or `false`. Programs that use YAML 1.1 write `false` in place of `off`."""
    return text in _OFF


def looks_off(text: str) -> bool:
    """Whether other products use `text` for `off`."""
    return text.lower() in _LOOKS_OFF


def integer(text: str) -> int:
    """Parse an integer: decimal, even with a leading zero, `0o17`, `0x1f`, or a form such as `1e+06`."""
    if found := _AMBIGUOUS.fullmatch(text):
        raise ValueError(f"{shown(text)} could mean {float(text):g} or {found[1]}{found[2]}; write digits only")
    if len(text) <= _DIGITS_MAX + 2:
        if _INTEGER.fullmatch(text):
            return int(text, 10)
        if _OCTAL.fullmatch(text):
            return int(text[2:], 8)
        if _HEX.fullmatch(text):
            return int(text[2:], 16)
        if _WHOLE_FLOAT.fullmatch(text) and (value := Decimal(text)) == int(value) < 10**_DIGITS_MAX:
            return int(value)
    digits = re.sub("[^0-9]", "", text) if _GROUPED.fullmatch(text) else ""
    raise ValueError(f"{shown(text)} is not a whole number; write digits only, such as {digits or 10}")


def duration(text: str) -> float:
    """Parse a duration such as `250ms`, `2s`, `1.5m`, `1h` or `1h30m`. Returns seconds. The unit is required."""
    if _NUMBER.fullmatch(text):
        digits = text.lstrip("+-")
        raise ValueError(f"{shown(text)} has no unit; write {digits}s for seconds, or {digits}ms for milliseconds")
    found = _DURATION.fullmatch(text)
    if found is None:
        parts = _DURATIONS.fullmatch(text)
        if parts is not None and any(parts.groups()):
            days, hours, minutes, seconds = (float(part or 0) for part in parts.groups())
            return days * 86400 + hours * 3600 + minutes * 60 + seconds
        raise ValueError(f"{shown(text)} is not a duration; write a number and its unit, such as 250ms, 5s, 1m or 1h")
    number, unit = found.groups()
    if unit not in _SECONDS:
        near = {"w": f"{float(number) * 7:.10g}d", **{each: number + each for each in "smhd"}}.get(unit[0].lower())
        raise ValueError(
            f"{shown(text)} has the unit {shown(unit)}; the units are ms, s, m, h and d, such as {near or '5s'}"
        )
    return float(number) * _SECONDS[unit]


def size(text: str) -> int:
    """Parse a size such as `512B`, `64KiB`, `1MiB` or `2GiB`. Returns bytes. The unit is required."""
    if _NUMBER.fullmatch(text):
        raise ValueError(f"{shown(text)} has no unit; write {text.lstrip('+-')}B for bytes, or use KiB, MiB or GiB")
    found = _DURATION.fullmatch(text)
    if found is None:
        raise ValueError(f"{shown(text)} is not a size; write a number and its unit, such as 512B, 64KiB or 1MiB")
    number, unit = found.groups()
    unit = _BINARY_UNITS.get(unit, unit)
    if unit not in _BYTES:
        near = {name[0].lower(): name for name in _BYTES}.get(unit[0].lower())
        hint = f"; did you mean {number}{near}?" if near else ""
        raise ValueError(f"{shown(text)} has the unit {shown(unit)}; the units are B, KiB, MiB, GiB and TiB{hint}")
    if parts := _AMBIGUOUS.fullmatch(number):
        one, other = f"{float(number):.10g}{unit}", f"{parts[1]}{parts[2]}{unit}"
        raise ValueError(f"{shown(text)} could mean {one} or {other}; write one of the two")
    value = float(number) * _BYTES[unit]
    if value != int(value):
        raise ValueError(f"{shown(text)} is not a whole number of bytes")
    return int(value)


def share(text: str) -> float:
    """Parse a percentage such as `20%`. Returns a number from 0.0 to 1.0."""
    found = _SHARE.fullmatch(text)
    if found is None or float(found[1]) > 100.0:
        hint = f"; write {text}%" if re.fullmatch(r"[0-9]{1,2}|100", text, re.ASCII) else ""
        if re.fullmatch(r"0?\.[0-9]{1,6}", text, re.ASCII):
            hint = f"; write {float(text) * 100:.10g}%"
        raise ValueError(f"{shown(text)} is not a share; write 0% to 100%, such as 20%{hint}")
    return float(found[1]) / 100.0


def substitute(text: str, environ: Mapping[str, str]) -> str:
    """Replace `${NAME}` and `${NAME:-default}` by values of `environ`, and `$$` by `$`.

    As in a shell, the default is used if the variable is unset or empty, and line breaks at the end of a value are
    removed. This helps with secrets from files, which often end with a line break. Variables inside an inserted value
    are not replaced. Raises ValueError if a variable is missing or a `${` is malformed.
    """

    def replacement(found: re.Match[str]) -> str:
        inner, closed = found.groups()
        if inner is None:
            return "$"
        variable = _VARIABLE.fullmatch(inner)
        if not closed or variable is None:
            written = found[0] if closed else found[0].split()[0]
            raise ValueError(
                f"{shown(written)} is not a variable; write ${{NAME}} or ${{NAME:-default}}, or $${{ for the bare text"
            )
        name, has_default, default = variable.groups()
        value = environ.get(name)
        if value is not None and any("\ud800" <= char <= "\udfff" for char in value):
            raise ValueError(f"the value of the variable {name} is not UTF-8; set it to text")
        if has_default is not None:
            value = value or default
        if value is None:
            raise ValueError(f"the variable {name} is not set; set it, or write ${{{name}:-default}}")
        return value.rstrip("\r\n")

    return _SUBSTITUTION.sub(replacement, text)
