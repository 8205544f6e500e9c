"""Converts durations, sizes and settings of other products into the form of our configuration.

A value that is clamped to the range of its key keeps the original as `wanted`, so that the writer can note it.
"""

import math
import re
from typing import Any, Final

_SHORT: Final = {"us": 1e-6, "ms": 0.001, "s": 1, "m": 60, "min": 60, "h": 3600}
_SECONDS: Final = {**_SHORT, "d": 86400, "w": 604800, "M": 2592000, "y": 31536000}
_FACTORS: Final = ("", "k", "m", "g", "t")  # powers of 1024
_PART: Final = re.compile(r"([0-9]+(?:\.[0-9]+)?)([a-zA-Z]*)")


class ClampedText(str):
    wanted: str


class ClampedNumber(int):
    wanted: str


def at_most(value: int, most: int) -> int:
    if value <= most:
        return value
    made = ClampedNumber(most)
    made.wanted = str(value)
    return made


def _clamped(text: str, wanted: str) -> str:
    if text == wanted:
        return text
    made = ClampedText(text)
    made.wanted = wanted
    return made


def present(**settings: Any) -> dict[str, Any]:
    """Return only the settings that are not empty, None or 0."""
    return {name: value for name, value in settings.items() if value}


def seconds(text: str, unit: str = "s") -> float | None:
    """Parse a duration such as `1m30s`. Returns None for other texts. `unit` is for numbers without a unit."""
    total = 0.0
    rest = text.replace(" ", "")
    if not rest:
        return None
    while rest:
        found = _PART.match(rest)
        if found is None or (found[2] or unit) not in _SECONDS:
            return None
        total += float(found[1]) * _SECONDS[found[2] or unit]
        rest = rest[found.end() :]
    return total


def duration(value: float, least: float = 0.001, most: float = 86400) -> str:
    """Return a duration in the form of our configuration, limited to the range from `least` to `most`."""
    return _clamped(_duration(min(max(value, least), most)), _duration(value))


def _duration(value: float) -> str:
    if value == math.inf:
        return "no limit"
    for size, unit in ((3600, "h"), (60, "m")):
        if value >= size and value % size == 0:
            return f"{int(value // size)}{unit}"
    return f"{value:g}s" if value >= 1 else f"{value * 1000:g}ms"


def size(text: str) -> int | None:
    """Return the bytes of a size such as `10m` or `512MB`, or None if `text` is no size."""
    found = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?)([kmgt]?)(?:i?b)?", text.strip().lower())
    return int(float(found[1]) * 1024 ** _FACTORS.index(found[2])) if found is not None else None


def byte_size(value: int, most: int | None = None) -> str:
    """Return a number of bytes in the form of our configuration."""
    if most is not None and value > most:
        return _clamped(byte_size(most), byte_size(value))
    power = 0
    while value and value % 1024 == 0 and power < len(_FACTORS) - 1:
        value, power = value // 1024, power + 1
    return f"{value}{_FACTORS[power].upper()}{'i' * (power > 0)}B"
