"""Reads the dates in header fields (RFC 9110 section 5.6.7), in upper or lower case."""

import calendar
import re
from collections.abc import Sequence
from typing import Final

_MONTHS: Final = b"jan feb mar apr may jun jul aug sep oct nov dec".split()
_MONTH: Final = rb"(?P<month>" + b"|".join(_MONTHS) + rb")"
_TIME: Final = rb"(?P<hour>[01][0-9]|2[0-3]):(?P<minute>[0-5][0-9]):(?P<second>[0-5][0-9]|60)"
_FORMS: Final = (
    re.compile(rb"[a-z]{3}, (?P<day>[0-3][0-9]) %b (?P<year>[1-9][0-9]{3}) %b gmt" % (_MONTH, _TIME)),
    re.compile(rb"[a-z]{3,6}day, (?P<day>[0-3][0-9])-%b-(?P<year>[0-9]{2}) %b gmt" % (_MONTH, _TIME)),
    re.compile(rb"[a-z]{3} %b (?P<day>[ 0-3][0-9]) %b (?P<year>[1-9][0-9]{3})" % (_MONTH, _TIME)),
)
# Some programs mix the first two forms, as in the dates of cookies.
_MIXED: Final = re.compile(
    rb"[a-z]+, (?P<day>[0-3][0-9])[ -]%b[ -](?P<year>[1-9][0-9]{3}|[0-9]{2}) %b gmt" % (_MONTH, _TIME)
)


def date_of(values: Sequence[bytes]) -> int | None:
    """Return the date in the first of a field's values, or None if it is missing or invalid."""
    return seconds_of(values[0]) if values else None


def retry_after_seconds(value: bytes, now: float) -> float:
    """Return the pause that Retry-After asks for (RFC 9110 section 10.2.3), or 0. `now` is a Unix time."""
    value = value.strip(b" \t")
    if value.isdigit():
        return float(value)
    end = seconds_of(value)
    return 0.0 if end is None else max(end - now, 0.0)


def seconds_of(date: bytes, *, strict: bool = False) -> int | None:
    """Return the seconds since 1970, or None if `date` is not a date. `strict` allows only the forms of the RFC."""
    for form in _FORMS if strict else (*_FORMS, _MIXED):
        found = form.fullmatch(date.lower())
        if found is not None:
            year = int(found["year"])
            if year < 100:  # nginx finds the century in the same way
                year += 2000 if year < 70 else 1900
            day, hour, minute, second = [int(found[name]) for name in ("day", "hour", "minute", "second")]
            return calendar.timegm((year, _MONTHS.index(found["month"]) + 1, day, hour, minute, second))
    return None
