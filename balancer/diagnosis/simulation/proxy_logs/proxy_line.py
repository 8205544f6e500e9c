"""A request in the log of another proxy, and the spellings of times and addresses that these logs share."""

import re
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

from balancer.diagnosis.simulation.access_log import SPAN_MAX, Line

UNNAMED: Final = ""  # the pool or the backend of a line that does not name it
TUNNEL: Final = 101  # the status of every line whose client decides how long it lasts; such lines are not simulated
CLF_DATE: Final = r"\d\d/[A-Z][a-z]{2}/\d{4}:\d\d:\d\d:\d\d"
_MONTHS: Final = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_clf_time = re.compile(rf"({CLF_DATE})(\.\d+)?( [-+]\d{{4}})?").fullmatch
_number = re.compile(r"\d+(?:\.\d+)?(?:e\+?\d+)?").fullmatch
_has_fraction = re.compile(r"\d\d[.,]\d").search
_EPOCH_MIN, _EPOCH_MAX = 1e9, 1e10  # the years 2001 to 2286; larger numbers count milliseconds or nanoseconds
_ISO_DATE: Final = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[-+]\d\d:?\d\d)"

# The Common Log Format, from its date on. The groups: date, request line, status, bytes, the rest of the line.
# Many users of nginx replace its date with $time_iso8601.
common_format = re.compile(
    rf"\[({CLF_DATE}(?:\.\d+)? [-+]\d{{4}}|{_ISO_DATE})\] +(?:\S+ +)?"
    r'"((?:[^"\\]|\\.)*)" +(\d{1,3}|-) +(\d+|-)(?= |$)(.*)'
).search


class MissingFieldError(ValueError):
    """The line is a request, but lacks what a simulation needs. The message says how to log it."""


class ProxyLine(Line, frozen=True, kw_only=True, gc=False):
    """`is_rough` means that the logged time has only whole seconds. `assumed` has notes on how the line was read."""

    is_rough: bool = False
    assumed: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        times = (self.total_ms, self.first_byte_ms or 0.0, self.backend_ms or 0.0)
        if not all(0 <= each <= SPAN_MAX * 1000 for each in times):
            raise ValueError("a duration is negative, or longer than 7 days")
        if not 0 <= self.status <= 999 or not 0 <= self.attempts <= 1000:
            raise ValueError("the status or the number of attempts is out of range")


def moment(text: str) -> tuple[datetime, bool]:
    """Parse a time as in the Common Log Format, in ISO 8601 or since 1970. Also return whether it has only whole
    seconds. A time without a zone counts as UTC, because only differences matter. Raises ValueError.
    """
    if found := _clf_time(text):
        fraction = round(float(found[2] or 0) * 1e6)
        return _clf_second(found[1], found[3] or " +0000").replace(microsecond=min(fraction, 999_999)), not found[2]
    if _number(text):
        for unit in (1, 1e3, 1e6, 1e9):
            if _EPOCH_MIN <= (seconds := float(text) / unit) < _EPOCH_MAX:
                return datetime.fromtimestamp(seconds, UTC), unit == 1 and text.isdecimal()
    try:
        time = datetime.fromisoformat(text.replace("/", "-"))
    except ValueError:
        raise ValueError("its time is not a date with a time of day") from None
    return time if time.tzinfo else time.replace(tzinfo=UTC), not _has_fraction(text)


@lru_cache(maxsize=64)
def _clf_second(date: str, zone: str) -> datetime:
    if date[3:6] not in _MONTHS:
        raise ValueError("its month is not in English")
    return datetime.fromisoformat(f"{date[7:11]}-{_MONTHS.index(date[3:6]) + 1:02}-{date[:2]}T{date[12:]}{zone[1:]}")


def is_event_stream(content_type: str) -> bool:
    return content_type.lower().startswith("text/event-stream")


def method_and_target(request: str) -> tuple[str, str]:
    method, _, rest = request.partition(" ")
    return method or "GET", rest.partition(" ")[0] or "/"


def client_of(beginning: str) -> str:
    """Return the client's address from the text before the date of the Common Log Format: `ADDRESS - USER`."""
    words = beginning.rpartition(" - ")[0].removesuffix(" -").split()
    return words[-1] if words else ""
