"""What all exchanges and connections of one worker share: the loop, timers, counters, logs and random numbers."""

import asyncio
from random import Random
from typing import TYPE_CHECKING, Final

from balancer.balancing.backend import LoadTable
from balancer.cache.store.store import Store
from balancer.clock import DateField
from balancer.protocols.http1.host_fields import host_fields
from balancer.protocols.http1.loop_mark import LoopMark
from balancer.proxy.exchange.encoded_turns import EncodingTurns
from balancer.proxy.exchange.recorder import Recorder
from balancer.proxy.exchange.redirect_loops import RedirectLoops
from balancer.proxy.exchange.refusals import Refusals
from balancer.proxy.exchange.tracer import Tracer
from balancer.proxy.files.disk.file_cache import FileCache
from balancer.proxy.gates.password_checks import PasswordChecks
from balancer.proxy.gates.rate_limits import RateLimits
from balancer.proxy.logins.providers import Providers
from balancer.proxy.upstream.context import UpstreamContext
from balancer.routing.restrictions import Restrictions
from balancer.telemetry.access_log import AccessLog
from balancer.telemetry.cells import RouteMark
from balancer.telemetry.registry import Registry
from balancer.transport.scheduling.timers import Deadlines, TimerWheel

if TYPE_CHECKING:
    from balancer.proxy.upstream.requester import Requester

PATIENCE: Final = 30.0  # the default for `WorkerContext.patience`, in seconds
_LAST_DIGITS: Final = tuple([b"%02x" % number for number in range(256)])


class WorkerContext:
    """Create this object while the event loop runs.

    `closing` means that the worker stops, so every HTTP/1.1 response carries `Connection: close`. HTTP/2 has no such
    field. So a busy HTTP/2 connection waits up to `patience` seconds for a moment in which it can close without losing
    a request of its client. `site_closes` means that no other worker takes over.
    """

    def __init__(
        self,
        *,
        loads: LoadTable,
        registry: Registry,
        access_log: AccessLog | None,
        rng: Random | None = None,
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.loads = loads
        self.registry = registry
        self.touched_routes: list[RouteMark] = []  # those with new counts
        self.access_log = access_log
        self.rng = rng if rng is not None else Random()
        self.date = DateField()
        self.wheel = TimerWheel(self.loop.time())
        self.wheel.start(self.loop)
        self.deadlines = Deadlines()
        self.deadlines.start(self.loop)
        self.upstream = UpstreamContext(loads, registry, self.rng, self.wheel, self.deadlines)
        self.reports = self.upstream.reports
        self.redirect_loops = RedirectLoops()
        self.refusals = Refusals()
        self.recorder = Recorder(self.next_request_id)
        self.tracer: Tracer | None = None  # None while tracing is off
        self.restrictions: Restrictions | None = None  # None while there is no block and no maintenance
        self.rate_limits = RateLimits(registry)
        self.encoding_turns = EncodingTurns(self.loop)
        self.files = FileCache(self.loop)
        self.cache = Store()  # closed until a route has `cache`
        self.fetches: set[Requester] = set()  # the requests that the cache has sent to pools
        self.passwords = PasswordChecks(self.loop)
        self.providers = Providers(self.loop)
        self.closing = False
        self.site_closes = False
        self.patience = PATIENCE
        self.host_fields = host_fields(LoopMark())
        self._last_id = 0
        self._id_start = b"%016x%010x" % (self.rng.getrandbits(64), 0)  # all but the last two digits

    def is_busy(self) -> bool:
        """Whether some clients have sent data and are still waiting for their TLS handshake to begin."""
        return False

    def next_request_id(self) -> bytes:
        """Return an X-Request-Id: 16 digits that identify this worker process, and 12 digits of a counter."""
        self._last_id = number = self._last_id + 1
        if not number & 255:  # formatting each id would take 3 % of the instructions of a request
            self._id_start = self._id_start[:16] + b"%010x" % (number >> 8)
        return self._id_start + _LAST_DIGITS[number & 255]
