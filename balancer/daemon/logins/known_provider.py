"""The metadata and keys of one provider, and the task that renews them.

Invariants: one fetch runs at a time, and clients cause at most one in RENEW_GAP. A failed fetch keeps the keys.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from balancer.admin.problems.kinds import PROVIDER_UNUSABLE, Problem
from balancer.backoff import Backoff
from balancer.clock import monotonic, wall
from balancer.config.model import Provider
from balancer.daemon.logins import documents
from balancer.daemon.logins.documents import Metadata, ProviderError
from balancer.daemon.logins.findings import CLOCK, KEYS, Findings
from balancer.daemon.logins.provider_http import ProviderHttp
from balancer.daemon.messages.worker import Prepare
from balancer.protocols.http1.dates import seconds_of
from balancer.protocols.logins.messages import REPLY_SECONDS, ProviderState
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger
from balancer.transport.api.http_client import Response
from balancer.transport.scheduling.races import until_set

log = get_logger()

_REDIRECTS_MAX: Final = 3
# All in seconds.
RENEW_EVERY = 300.0  # a key that the provider has withdrawn stays valid for this time
RENEW_GAP = 3.0
BACKOFF_MIN, BACKOFF_MAX = 0.25, 5.0
_DATE_PRECISION: Final = 2.0  # servers round the field Date down, and reuse it for a second


class KnownProvider:
    """`fetched` is called after each fetch."""

    def __init__(self, settings: Provider, http: ProviderHttp, fetched: Callable[[KnownProvider], None]) -> None:
        self.settings = settings
        self.http = http
        self.is_in_use = True
        self._has_oidc = False
        self._leeway = 0.0
        self.metadata = Metadata()
        self.keys = b""
        self.keys_time = 0.0  # Unix time of the last fetch that succeeded
        self.failure: ProviderError | None = None
        self.findings = Findings(settings.issuer)
        self._fetched = fetched
        self._discovery_due = 0.0
        self._date_differs = False
        self._wanted = asyncio.Event()
        self._reconfigured = asyncio.Event()
        self._progress = asyncio.Condition()
        self._begun = self._ended = 0  # numbers of fetches

    def restore(self, metadata: Metadata, keys: bytes, keys_time: float) -> None:
        self.metadata, self.keys, self.keys_time = metadata, keys, keys_time

    def configure(self, generation: Prepare, *, has_oidc: bool, leeway: float) -> None:
        """Fetch at once if something about this provider has changed, and else soon."""
        if leeway != self._leeway:
            self.findings.end(CLOCK)
        if self.http.configure(generation) or has_oidc != self._has_oidc or not self.is_in_use:
            self._reconfigured.set()
        self.is_in_use, self._has_oidc, self._leeway, self._discovery_due = True, has_oidc, leeway, 0.0
        self.fetch_soon()

    def update_pool(self, part: Prepare) -> None:
        if self.http.configure(part) and self.is_in_use:
            self._reconfigured.set()
            self.fetch_soon()

    def retire(self) -> None:
        """From now on, fetch only when a worker asks."""
        self.is_in_use = False

    @property
    def state(self) -> ProviderState:
        urls = self.metadata.login_url or "", self.metadata.logout_url or ""
        return ProviderState(self.settings, self.keys, *urls, str(self.failure or ""))

    @property
    def is_complete(self) -> bool:
        return bool(self.keys and (self.metadata.login_url or not self._has_oidc))

    def problems(self) -> list[Problem]:
        if self.failure is None:
            return self.findings.problems(monotonic())
        cost = "its last keys stay in use" if self.keys else "its keys are not known, so its routes answer 503"
        text = f"the provider {self.settings.issuer} cannot be used: {self.failure}"
        return [PROVIDER_UNUSABLE.problem(text, remedy=self.failure.remedy, details=(cost,), pool=self.settings.pool)]

    def fetch_soon(self) -> None:
        self._wanted.set()

    async def current(self, *, renew: bool) -> ProviderState:
        """With `renew`, wait for a fetch that begins after this call: an earlier one can have missed the new key."""
        needed = self._begun + 1 if renew else 0
        if renew or not self.is_in_use:
            self.fetch_soon()
        with suppress(TimeoutError):
            async with asyncio.timeout(REPLY_SECONDS - 2), self._progress:
                await self._progress.wait_for(lambda: self.failure or (self.is_complete and self._ended >= needed))
        return self.state

    async def run(self) -> None:
        backoff = Backoff(BACKOFF_MIN, BACKOFF_MAX)
        while True:
            self._wanted.clear()
            self._reconfigured.clear()
            self._begun += 1
            await self._renew()
            self._ended = self._begun
            self._fetched(self)
            async with self._progress:
                self._progress.notify_all()
            if self.failure is not None:
                pause = backoff.next_pause()
            else:
                backoff.reset()
                pause = BACKOFF_MAX if self.problems() else RENEW_EVERY
            await until_set(self._reconfigured, min(pause, RENEW_GAP))
            await until_set(self._wanted, max(pause - RENEW_GAP, 0.0))
            if not self.is_in_use:
                await self._wanted.wait()

    async def _renew(self) -> None:
        before, issuer = self.failure, self.settings.issuer
        try:
            keys = await self._fetch()
        except ProviderError as error:
            self.failure = error
            if str(error) != str(before):
                log.warning(events.PROVIDER_FAILED, issuer=issuer, error=str(error))
            return
        if before is not None:
            log.info(events.PROVIDER_RECOVERED, issuer=issuer)
        if keys != self.keys:
            log.info(events.PROVIDER_KEYS_CHANGED, issuer=issuer)
            self.findings.end(KEYS)
        self.keys, self.keys_time, self.failure = keys, wall(), None

    async def _fetch(self) -> bytes:
        if self.settings.keys_url is None and (self.failure or monotonic() >= self._discovery_due):
            self._discovery_due = monotonic() + RENEW_EVERY
            response = await self._get(documents.discovery_url(self.settings))
            self.metadata = documents.read_metadata(response.body, self.settings, for_oidc=self._has_oidc)
        url, began = self.settings.keys_url or self.metadata.keys_url, wall()
        response = await self._get(url)
        self._compare_clocks(response, began, wall())
        return documents.read_keys(response.body, url)

    async def _get(self, url: str) -> Response:
        response = await self.http.fetch(url)
        for _ in range(_REDIRECTS_MAX):
            if response.status // 100 != 3 or not (moved := documents.redirect_within_origin(url, response.location)):
                break
            response = await self.http.fetch(moved)
        if response.status != 200:
            remedy = "" if is_outage(response) else documents.CHECK_URL
            if response.status in (401, 403) and not self._has_oidc:
                remedy += " If the server needs a login, as Kubernetes does, put a valid token into `token_file`."
            raise ProviderError(f"{documents.without_query(url)} answers with the status {response.status}", remedy)
        return response

    def _compare_clocks(self, response: Response, began: float, ended: float) -> None:
        date = seconds_of(response.date)
        if date is None:
            return
        ahead, behind = date - ended, 0.0 if response.age else began - date  # a cache sends an old Date
        differed, self._date_differs = self._date_differs, max(ahead, behind) > self._leeway + _DATE_PRECISION
        if self._date_differs:
            how = f"{ahead:.0f} s ahead" if ahead > behind else f"{behind:.0f} s behind"
            self.findings.add(CLOCK, f"its field Date is {how}, and `leeway` is {self._leeway:g} s", monotonic())
        elif differed:
            self.findings.end(CLOCK)

    def login_succeeded(self) -> None:
        if not self._date_differs:
            self.findings.end(CLOCK)


def is_outage(response: Response) -> bool:
    return response.status >= 500 or response.status == 429
