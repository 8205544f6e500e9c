"""All providers of the configuration: answers the messages of workers, and tells all workers about changes.

Invariant: neither a start nor a reload waits for a provider. The work goes on after an upgrade, until `close`.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from balancer.admin.problems.kinds import Problem
from balancer.clock import monotonic
from balancer.config.model import Jwt, Oidc, Provider
from balancer.config.model.tokens import all_logins
from balancer.daemon.logins.findings import CLOCK, KEYS, UNANSWERED
from balancer.daemon.logins.known_provider import KnownProvider
from balancer.daemon.logins.oidc_client import UNAVAILABLE, OidcClient
from balancer.daemon.logins.provider_http import ProviderHttp, StandingOf
from balancer.daemon.logins.saved_providers import SavedProviders
from balancer.daemon.messages.worker import Message, Prepare
from balancer.daemon.part import Part, Stage, task
from balancer.protocols.logins.messages import LoginReport, ProviderState, RedeemCode, WantProvider
from balancer.transport.ipc.message_channel import ChannelError, Received
from balancer.transport.scheduling.background import Background
from balancer.transport.scheduling.containment import keep_running, report_failure

KEPT_FOR = 120.0  # seconds for which a removed provider or client still serves the requests of older generations
_UNKNOWN: Final = "the provider is not in the configuration"

type _Name = tuple[Provider, str]  # with a client ID, or with "" for the provider itself


class Providers(Part):
    """`path` is the file for the next daemon."""

    def __init__(self, path: Path, standing: StandingOf, send_all: Callable[[ProviderState], None]) -> None:
        self._saved = SavedProviders(path)
        self._standing = standing
        self._send_all = send_all
        self._known: dict[Provider, KnownProvider] = {}
        self._clients: dict[_Name, OidcClient] = {}
        self._removed: dict[_Name, float] = {}  # since when
        self._sent: dict[Provider, ProviderState] = {}
        self._fetching: dict[Provider, asyncio.Task[None]] = {}
        self._tasks = Background(partial(report_failure, "identity providers"))
        self._owns_file = False

    def configure(self, generation: Prepare) -> None:
        """Call this before the workers commit `generation`."""
        config = generation.config
        used: dict[_Name, list[Jwt | Oidc]] = defaultdict(list)
        for login in all_logins((*config.listeners, *config.routes)):
            used[login.provider, ""].append(login)
            if isinstance(login, Oidc):
                used[login.provider, login.client_id].append(login)
        hosts = {host for route in config.routes for host in route.match.hosts} if used else set()
        for (provider, client_id), logins in used.items():
            oidc = [each for each in logins if isinstance(each, Oidc)]
            if client_id:
                self._client(oidc, generation.files).callbacks.named_hosts = hosts
            else:
                known = self._known.get(provider) or self._add(provider)
                known.configure(generation, has_oidc=bool(oidc), leeway=min(each.leeway for each in logins))
        names = {*self._clients, *((provider, "") for provider in self._known)}
        now = monotonic()
        self._removed = {name: self._removed.get(name, now) for name in names - used.keys()}
        self._retire(now)
        self._save()

    def update_pools(self, part: Prepare) -> None:
        """The pools of `part` have other backends."""
        pools = {pool.name for pool in part.config.pools}
        for provider, known in self._known.items():
            if provider.pool in pools:
                known.update_pool(part)

    def _add(self, provider: Provider) -> KnownProvider:
        known = self._known[provider] = KnownProvider(provider, ProviderHttp(provider, self._standing), self._fetched)
        if provider.keys_file is None:  # the others can only have a problem with their clock
            self._saved.restore(known)
            self._fetching[provider] = self._tasks.start(keep_running("identity providers", known.run))
        return known

    def _client(self, logins: list[Oidc], files: Mapping[str, bytes]) -> OidcClient:
        """Changed settings get a new client, because the problems of the old one may be solved."""
        login = logins[0]
        secret = None if login.client_secret is None else login.client_secret.encode()
        if login.client_secret_file is not None:
            secret = files[login.client_secret_file].strip()
        name = login.provider, login.client_id
        if name not in self._clients or self._clients[name].settings != (logins, secret):
            self._clients[name] = OidcClient(self._known[login.provider], logins, secret)
        return self._clients[name]

    def _retire(self, now: float) -> None:
        for (provider, client_id), since in self._removed.items():
            if not client_id:
                self._known[provider].retire()
                self._sent.pop(provider, None)
            if now < since + KEPT_FOR:
                continue
            if client_id:
                del self._clients[provider, client_id]
            else:
                del self._known[provider]
                if provider in self._fetching:
                    self._fetching.pop(provider).cancel()

    def _fetched(self, known: KnownProvider) -> None:
        if known.is_in_use and known.state != self._sent.get(known.settings):
            self._sent[known.settings] = known.state
            self._send_all(known.state)
        for (provider, _), client in self._clients.items():
            if known.failure is not None and provider == known.settings:
                client.findings.end(UNANSWERED)  # the provider's own problem replaces it, and ends with the outage
        self._save()

    @task(Stage.SOLE, "identity providers")
    async def keep_saved(self) -> None:
        """Write the file until cancelled. Only the daemon that owns the runtime folder may run this."""
        self._owns_file = True
        try:
            self._save()
            await asyncio.Future()
        finally:
            self._owns_file = False

    def _save(self) -> None:
        if self._owns_file:
            self._saved.save(each for each in self._known.values() if each.is_in_use)

    def problems(self) -> list[Problem]:
        """A provider that cannot be used hides the problems of its clients."""
        found = [problem for each in self._known.values() if each.is_in_use for problem in each.problems()]
        for name, client in self._clients.items():
            if name not in self._removed and self._known[name[0]].failure is None:
                found += client.findings.problems(monotonic())
        return [*{problem.text: problem for problem in found}.values()]

    async def close(self) -> None:
        self._tasks.cancel()

    # ---- messages of workers

    def received(self, received: Received[Message]) -> None:
        self._tasks.start(self._handle(received))

    async def _handle(self, received: Received[Message]) -> None:
        message = received.message
        with suppress(ChannelError):  # a worker that does not read is replaced after its next ping
            if isinstance(message, WantProvider):
                received.reply(await self._state(message))
            elif isinstance(message, RedeemCode):
                client = self._clients.get((message.provider, message.client_id))
                received.reply(UNAVAILABLE if client is None else await client.redeem(message))
            elif isinstance(message, LoginReport):
                await self._reported(message)

    async def _state(self, want: WantProvider) -> ProviderState:
        if want.provider not in self._fetching:
            return ProviderState(want.provider, error=_UNKNOWN)
        return await self._known[want.provider].current(renew=want.renew)

    async def _reported(self, report: LoginReport) -> None:
        known, client = self._known.get(report.provider), self._clients.get((report.provider, report.client_id))
        if known is not None and report.stage in ("clock", "keys"):
            known.findings.add(CLOCK if report.stage == "clock" else KEYS, report.detail, monotonic())
            known.fetch_soon()
        elif client is not None:
            await client.reported(report)
