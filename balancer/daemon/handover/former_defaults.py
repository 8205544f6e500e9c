"""Tells the operator which lines bring back the rules that were on by default in the replaced release.

Only the successor knows both its defaults and the file. So it logs the lines, and `balancer upgrade` asks it for them.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from balancer.admin.api import Paths, json_response, reading
from balancer.config import model
from balancer.config.checks.role_advice import pools_of_tcp
from balancer.config.load import Loaded
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.telemetry.recent_events import RECENT
from balancer.transport.api.http_server import Request, Response
from balancer.version import GUESSED_BY_DEFAULT, has_former_defaults, release_in

log = get_logger()

_SLOW_START = "slow_start: 30s"
_LATENCY = "outlier_detection: {latency: true}"
_LATENCY_IN_SECTION = "latency: true"
_LIMIT = "adaptive_concurrency: true"
_PANIC = "panic_threshold: 50%"
_LIMITED_BY_DEFAULT = "0.3.0"  # what the program of release 0.4.0 calls itself; earlier ones had no limit
_OLDEST = "0.1.0"
_NAMES_MAX = 20  # the pools that one line names

Lines = Mapping[str, list[str]]
"""Lines of the configuration file, each with the pools that lack it."""


def missing_lines(loaded: Loaded) -> Lines:
    """Return the lines for the rules about which the file says nothing, and which they would switch on."""
    config, lines = loaded.config, defaultdict(list)
    routed = {route.action.pool for route in config.routes if isinstance(route.action, model.PoolAction)}
    udp = {listener.udp.pool for listener in config.listeners if listener.udp is not None}
    without_http = (pools_of_tcp(config.listeners) | udp) - routed
    for pool in config.pools:
        for line in _lines_of(pool, loaded, has_http=pool.name not in without_http):
            lines[line].append(pool.name)
    return {line: lines[line] for line in (_SLOW_START, _LATENCY, _LATENCY_IN_SECTION, _LIMIT, _PANIC) if line in lines}


def _lines_of(pool: model.Pool, loaded: Loaded, *, has_http: bool) -> Iterator[str]:
    def given(*keys: str) -> bool:
        return loaded.source.given(("pools", pool.name, *keys))

    if not given("slow_start"):
        yield _SLOW_START
    if pool.outlier_detection is not None and not given("outlier_detection", "latency"):
        yield _LATENCY_IN_SECTION if given("outlier_detection") else _LATENCY
    is_left_off = pool.adaptive_concurrency is None and not pool.finds_limit
    if has_http and is_left_off and replace(pool, adaptive_concurrency=True).finds_limit:
        yield _LIMIT
    if pool.health_check is not None and pool.health_check.role is None and not given("panic_threshold"):
        yield _PANIC


def advice(lines: Lines, replaced: str) -> list[str]:
    """Return those of `lines` that were defaults in the version `replaced`, each followed by its pools."""
    lost = (line for line in lines if _was_default(line, replaced))
    place = {_LATENCY_IN_SECTION: "in outlier_detection of "}
    return [f"{line}  # {place.get(line, '')}{_listed(lines[line])}" for line in lost]


def _was_default(line: str, version: str) -> bool:
    if line == _PANIC:
        return has_former_defaults(version)
    if line == _LIMIT:
        return release_in(version) == _LIMITED_BY_DEFAULT
    return release_in(version) in GUESSED_BY_DEFAULT


def _listed(pools: list[str]) -> str:
    more = f" and {len(pools) - _NAMES_MAX:,} more" if len(pools) > _NAMES_MAX else ""
    return f"{'pool' if len(pools) == 1 else 'pools'} {', '.join(pools[:_NAMES_MAX])}{more}"


class FormerDefaults:
    """`paths` are its URL paths in the admin API."""

    def __init__(self, lines: Lines) -> None:
        self._lines = lines
        self._advice: list[str] = []
        self.paths: Paths = {"/api/v1/upgrade/defaults": reading(self._answer)}

    def announce(self) -> None:
        """Log the advice, if there is any. Call it after the predecessor has passed on its events.

        The predecessor names its version only in an event. Releases before 0.3.0 pass on no events.
        """
        stepped_down = RECENT.since(0.0, events.STEPPED_DOWN)
        replaced = str(stepped_down[-1].fields["version"]) if stepped_down else _OLDEST
        self._advice = advice(self._lines, replaced)
        if self._advice:
            log.warning(events.DEFAULTS_CHANGED, lines=self._advice)

    async def _answer(self, request: Request) -> Response:
        return json_response({"lines": self._advice})
