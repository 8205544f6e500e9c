"""Recognises which proxy has written a log, and reads its requests.

Lines that are no requests are counted and skipped, because error messages often share the file.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from datetime import timedelta
from random import Random
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from balancer.config import model
from balancer.diagnosis.simulation import access_log
from balancer.diagnosis.simulation.access_log import NOTHING, Log, LogError, in_order, needed_backend
from balancer.diagnosis.simulation.proxy_logs import caddy, haproxy, nginx, pools, traefik
from balancer.diagnosis.simulation.proxy_logs.proxy_line import UNNAMED, MissingFieldError, ProxyLine
from balancer.diagnosis.simulation.what_if import NAMES_SHOWN, listed

SKIPPED_MAX: Final = 1_000_000  # lines; ends the wait for a huge file that has nothing to read


class Format(NamedTuple):
    """The log of one product. `log_backends` and `log_exact_times` say how to make it log these."""

    product: str
    recognises: Callable[[str], bool]
    parse: Callable[[str], ProxyLine]
    log_backends: str
    log_exact_times: str


# nginx is last, because Traefik's lines begin like those of nginx.
_FORMATS: Final = tuple(
    Format(each.PRODUCT, each.recognises, each.parse, each.LOG_BACKENDS, each.LOG_EXACT_TIMES)
    for each in (caddy, traefik, haproxy, nginx)
)


class _DockerLine(msgspec.Struct):
    log: str


def format_of(text: str) -> Format | None:
    return next((each for each in _FORMATS if each.recognises(_unwrapped(text))), None)


def _unwrapped(text: str) -> str:
    """Return a line without blanks at its ends. Docker's log files have each line inside a JSON object."""
    text = text.strip().removeprefix("\ufeff")
    if text.startswith('{"log":'):
        try:
            return msgspec.json.decode(text, type=_DockerLine).log.strip()
        except msgspec.MsgspecError, RecursionError:
            return text
    return text


def read_proxy_log(texts: Iterable[str], form: Format, pool: str | None, configured: Sequence[model.Pool]) -> Log:
    """Read the requests of one pool. `pool` is a name in the log or in `configured`. Raises LogError."""
    notes = [f"this is a log of {form.product}"]
    groups = _groups(texts, form, pool, notes)
    groups = _proxied(groups, form, notes)
    name, lines = pools.chosen(groups, pool, configured, notes)
    notes += sorted({note for line in lines for note in line.assumed})
    is_exact = True
    if any(line.is_rough for line in lines):
        is_exact, random = False, Random(0).random
        lines = [replace(one, time=one.time + timedelta(seconds=random())) if one.is_rough else one for one in lines]
        notes.append(
            "the log has only whole seconds. Requests get a random time within their second, so short bursts and the "
            f"capacity of backends are unknown; {form.log_exact_times}"
        )
    if any(line.backend == UNNAMED for line in lines):
        is_exact = False
        lines, count = pools.spread(lines, next((each for each in configured if each.name == name), None))
        notes.append(
            f"the log names no backends. The simulation assumes {count} equally fast backends that got the requests in "
            f"turn, also in the row `logged`; {form.log_backends}"
        )
    return Log(name, in_order(lines), notes, shows_capacity=is_exact)


def _groups(texts: Iterable[str], form: Format, pool: str | None, notes: list[str]) -> dict[str, list[ProxyLine]]:
    """Return the requests by the pool that the log names. If the log has `pool`, return only its requests."""
    groups: dict[str, list[ProxyLine]] = defaultdict(list)
    skipped: Counter[bool] = Counter()  # by whether the line is a request that lacks a field
    first: dict[bool, str] = {}
    others: set[str] = set()
    kept, has_pool = 0, False
    for number, whole in enumerate(texts, start=1):
        if kept >= access_log.REQUESTS_MAX or skipped.total() >= SKIPPED_MAX:
            notes.append(f"only the first {number - 1:,} lines were read")
            break
        if not (text := _unwrapped(whole)):
            continue
        try:
            line = form.parse(text)
            if not whole.endswith("\n") and _is_cut(line, groups[line.pool]):
                raise ValueError("it is cut off")  # noqa: TRY301
        except (ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as error:
            lacks = isinstance(error, MissingFieldError)
            skipped[lacks] += 1
            first.setdefault(lacks, str(error) if lacks else f"line {number:,}: {error}")
            continue
        is_wanted = pool is not None and pools.is_called(line.pool, pool)
        # HAProxy logs the name of its frontend as the pool of a request that it answers itself.
        if is_wanted and not has_pool and line.backend != NOTHING:
            others.update(name for name in groups if name != line.pool)
            groups = defaultdict(list, {line.pool: groups[line.pool]})
            kept, has_pool = len(groups[line.pool]), True
        if (is_wanted or not has_pool) and needed_backend(line):
            groups[line.pool].append(line)
            kept += 1
        elif has_pool and not is_wanted and line.backend not in (NOTHING, UNNAMED) and len(others) <= NAMES_SHOWN:
            others.add(line.pool)
    if not kept and skipped[True]:
        raise LogError(f"this looks like a log of {form.product}, but {first[True]}")
    if not kept and skipped[False]:
        raise LogError(
            f"this looks like a log of {form.product}, but no line is a request to a backend ({first[False]})"
        )
    if others := others - {UNNAMED}:
        notes.append(f"skipped the requests to {listed(sorted(others))}")
    if skipped[True]:
        notes.append(f"skipped requests: {skipped[True]:,} (in the first one, {first[True].partition('. ')[0]})")
    if skipped[False]:
        notes.append(f"skipped lines that are no requests: {skipped[False]:,} ({first[False]})")
    return groups


def _is_cut(line: ProxyLine, earlier: list[ProxyLine]) -> bool:
    """Whether the file ends inside the address of a backend, which would look like a further backend."""
    known = {each.backend for each in earlier}
    return line.backend not in {*known, UNNAMED} and any(each.startswith(line.backend) for each in known)


def _proxied(groups: dict[str, list[ProxyLine]], form: Format, notes: list[str]) -> dict[str, list[ProxyLine]]:
    """Leave out the requests that the proxy answered itself, if the log shows which they are."""
    every = [line for lines in groups.values() for line in lines]
    signs: tuple[Callable[[ProxyLine], bool], ...] = (
        lambda line: line.backend != UNNAMED,
        lambda line: line.backend_ms is not None,
    )
    sign = next((sign for sign in signs if any(sign(line) for line in every if line.backend != NOTHING)), None)
    if sign is not None:
        groups = {name: list(filter(sign, lines)) for name, lines in groups.items()}
        if left_out := len(every) - sum(map(len, groups.values())):
            notes.append(f"skipped lines without a backend, such as what {form.product} answered itself: {left_out:,}")
    groups = {name: lines for name, lines in groups.items() if any(line.backend != NOTHING for line in lines)}
    if not groups:
        raise LogError(f"this log of {form.product} has no request to a backend; WebSockets are not simulated")
    return groups
