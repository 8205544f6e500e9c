"""The rows: for each one the backends, the load, the trouble, the settings of the proxies, and what is counted."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from random import Random

from loadtest.resilience.capacity import troubles
from loadtest.resilience.capacity.backend import SLOW_PAGE
from loadtest.resilience.capacity.troubles import MOST_IN_FLIGHT, OUTAGE_SECONDS, Trouble

PATIENCE_SECONDS = 3.0
CALM_SECONDS = 3.0  # at the start of the load, before the trouble
DELAYED_SECONDS = 0.3
_FIRST, _ALL = slice(1), slice(None)


class Figure(Enum):
    """What a row counts. Less is better, except for CAPACITY."""

    FAILED = "failed requests"
    ENDED = "backends ended"
    DELAYED = "delayed requests"
    CAPACITY = "capacity used"
    EXPORT = "seconds of the export"
    CANARY = "requests at the canary"


def _many_pages(random: Random) -> str:
    return "/article/" + "".join(random.choices("abcdefghijklmnop", k=2))  # with digits, they would be one page


def _half_items(random: Random) -> str:
    return f"/item/{random.randrange(600)}" if random.random() < 0.5 else _many_pages(random)


def _tenth_slow(random: Random) -> str:
    return SLOW_PAGE if random.random() < 0.1 else "/"


@dataclass(frozen=True, slots=True, kw_only=True)
class Condition:
    """One row. `bad_requests` are the times of the requests for the bad page, which only EXPORT counts."""

    name: str
    what: str
    figure: Figure = Figure.FAILED
    trouble: Trouble = troubles.none
    calm_seconds: float = CALM_SECONDS

    backends: int = 4
    slots: int = 2
    work_seconds: float = 0.1

    rate: int
    seconds: float
    counted_from: float = 0.0
    page: Callable[[Random], str] = lambda _random: "/"
    bad_requests: tuple[float, ...] = ()
    bad_patience: float = PATIENCE_SECONDS
    method: str = "GET"

    fallback: bool = False
    by_load: bool = False  # `adaptive`, and least connections in the peers
    tuned: bool = False  # least connections in all proxies, and the peers eject a backend early
    peers_retry: bool = False
    checks: bool = False  # by HTTP, in the balancer and HAProxy
    short_timeout: bool = False
    queue: bool = False
    weights: tuple[int, ...] = ()  # the last backend is the canary

    @property
    def capacity(self) -> float:
        """The requests per second that all backends together can serve."""
        return self.backends * self.slots / self.work_seconds


def _one_bad(name: str, what: str, trouble: Trouble, *, checks_and_timeout: bool = False) -> Condition:
    return Condition(
        name=name,
        what=f"{what} nginx and HAProxy have more retries.",
        trouble=trouble,
        backends=3,
        work_seconds=0.05,
        rate=20,
        seconds=24,
        peers_retry=True,
        checks=checks_and_timeout,
        short_timeout=checks_and_timeout,
    )


def _overload(name: str, what: str, trouble: Trouble = troubles.none, *, queue: bool = False) -> Condition:
    return Condition(
        name=name,
        what=f"The load is twice the capacity. {what}",
        figure=Figure.CAPACITY,
        trouble=trouble,
        calm_seconds=0,
        work_seconds=0.2,
        rate=80,
        seconds=25,
        queue=queue,
    )


CONDITIONS = (
    Condition(
        name="rolling_restart",
        what="The backends are 50 % busy. Each in turn stops gracefully for 3 s. The next stops 2 s after its return.",
        trouble=troubles.rolling_restart(),
        rate=40,
        seconds=37,
    ),
    Condition(
        name="shared_outage",
        what=f"The backends are 70 % busy with 256 pages. All answer 500 for {OUTAGE_SECONDS:g} s. Only the requests "
        "in the 30 s after the recovery count.",
        trouble=troubles.shared_outage,
        work_seconds=0.2,
        rate=28,
        seconds=CALM_SECONDS + OUTAGE_SECONDS + 30,
        counted_from=CALM_SECONDS + OUTAGE_SECONDS,
        page=_many_pages,
    ),
    Condition(
        name="bad_record",
        what=f"All backends answer 503 for `{troubles.BAD_PAGE}`, which a client requests once per second. Half of "
        "the good requests are for other items. A fallback pool (nginx and HAProxy: a backup) has a maintenance page.",
        trouble=troubles.at(_ALL, troubles.fail_bad_page),
        backends=3,
        work_seconds=0.05,
        rate=30,
        seconds=21,
        page=_half_items,
        bad_requests=tuple(range(4, 21)),
        fallback=True,
    ),
    Condition(
        name="poison_get",
        what="One GET request ends each backend that receives it. The backend returns after 3 s.",
        figure=Figure.ENDED,
        trouble=troubles.at(_ALL, troubles.crash_at_bad_page),
        backends=6,
        rate=50,
        seconds=10,
        bad_requests=(4,),
    ),
    Condition(
        name="mixed_pages",
        what="The backends are 60 % busy. A tenth of the requests take 1 s, and all requests use one route. A fast "
        f"request is delayed if it takes over {DELAYED_SECONDS * 1000:g} ms. The strategy is `adaptive` (nginx and "
        "HAProxy: least connections).",
        figure=Figure.DELAYED,
        slots=3,
        work_seconds=0.03,
        rate=57,
        seconds=30,
        page=_tenth_slow,
        by_load=True,
    ),
    Condition(
        name="dead_neighbours",
        what="The first 100 backends of the list end at once, and refuse connections from then on.",
        trouble=troubles.first_half_dies,
        backends=200,
        rate=100,
        seconds=25,
    ),
    Condition(
        name="slow_error",
        what=f"One page holds a slot for {troubles.SLOW_ERROR_SECONDS:g} s and answers 504, three times per second. "
        "Only the other pages count.",
        trouble=troubles.at(_ALL, troubles.slow_bad_page(troubles.SLOW_ERROR_SECONDS, 504)),
        calm_seconds=0,
        slots=4,
        work_seconds=0.03,
        rate=20,
        seconds=22,
        page=_many_pages,
        bad_requests=tuple(third / 3 for third in range(3, 63)),
        bad_patience=15,
    ),
    Condition(
        name="long_export",
        what=f"One GET blocks its backend for {troubles.EXPORT_SECONDS} s, and the HTTP checks wait behind it.",
        figure=Figure.EXPORT,
        trouble=troubles.at(_ALL, troubles.slow_bad_page(troubles.EXPORT_SECONDS, 200)),
        calm_seconds=0,
        backends=3,
        slots=1,
        work_seconds=0.01,
        rate=20,
        seconds=18,
        bad_requests=(2.5,),
        bad_patience=45,
        checks=True,
    ),
    Condition(
        name="restart_of_two",
        what="Each of two backends with HTTP checks stops for 10 s. The second stops 1.5 s after the first is back.",
        trouble=troubles.rolling_restart(down=10.0, between=1.5),
        backends=2,
        work_seconds=0.03,
        rate=20,
        seconds=20,
        checks=True,
    ),
    Condition(
        name="two_leave",
        what=f"Two of three backends answer their checks with 503, and after {troubles.NOTICE_SECONDS:g} s everything "
        "with 404.",
        trouble=troubles.all_but_first_leave,
        backends=3,
        work_seconds=0.03,
        rate=20,
        seconds=18,
        checks=True,
    ),
    Condition(
        name="bad_posts",
        what="A tenth of the POSTs get 500 at any backend, because of their data. A canary has 5 % of the weight.",
        figure=Figure.CANARY,
        trouble=troubles.at(_ALL, troubles.fail_bad_data),
        calm_seconds=0,
        backends=2,
        slots=4,
        work_seconds=0.02,
        rate=40,
        seconds=12,
        method="POST",
        weights=(19, 1),
    ),
    _one_bad("one_hangs", "One backend accepts requests, but never answers.", troubles.at(_FIRST, troubles.hang)),
    _one_bad(
        "one_drips_head",
        "One backend sends five bytes per second, also to health checks. The balancer and HAProxy have HTTP checks, "
        "and all proxies wait 1 s for a response.",
        troubles.at(_FIRST, troubles.drip_head),
        checks_and_timeout=True,
    ),
    _one_bad("one_flaps", "One backend answers 503 for 2 s, works for 2 s, and so on.", troubles.first_flaps),
    _one_bad(
        "one_drips_body",
        "One backend sends the head at once, and then five bytes per second.",
        troubles.at(_FIRST, troubles.drip_body),
    ),
    _overload("overload_queue", "The backends queue all requests."),
    _overload(
        "overload_503",
        f"A backend that has {MOST_IN_FLIGHT} requests answers further ones with 503.",
        troubles.at(_ALL, troubles.reject_if_full),
    ),
    _overload(
        "overload_drop",
        f"A backend that has {MOST_IN_FLIGHT} requests closes the connections of further ones.",
        troubles.at(_ALL, troubles.drop_if_full),
    ),
    _overload(
        "overload_limits",
        "`max_connections` (HAProxy: `maxconn`) equals the slots, and requests wait up to 5 s in the proxy. nginx has "
        "no such queue.",
        queue=True,
    ),
)
