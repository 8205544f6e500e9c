"""What a worker knows about identity providers. It learns all of it from the supervisor, and a reload keeps it.

Invariant: when keys change, each token is verified again.
"""

import asyncio
from collections import deque
from collections.abc import Collection
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakValueDictionary

from balancer.clock import monotonic
from balancer.config.model import Oidc, Provider, TokenLogin
from balancer.protocols.logins.messages import (
    REPLY_SECONDS,
    LoginReport,
    ProviderState,
    RedeemCode,
    Redeemed,
    Stage,
    WantProvider,
)
from balancer.proxy.logins.identities import Identities
from balancer.transport.ipc.message_channel import ChannelError
from balancer.transport.scheduling.turns import Turns

if TYPE_CHECKING:
    from balancer.transport.ipc.message_channel import Channel

PER_TURN: Final = 4  # verifications in one iteration of the event loop, which take about a millisecond
WAITING_MAX: Final = 10_000  # the last of these verifications waits a few seconds
WAITING_PER_CLIENT: Final = 2000  # a gateway brings the tokens of many users
CODES_PER_CLIENT: Final = 4  # that are redeemed at once, so that one client cannot occupy the supervisor
_DETAIL_MAX: Final = 500


class VerificationTurns:
    """Clients take turns, so one that forges tokens delays only itself."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: dict[str, deque[asyncio.Future[None]]] = {}
        self._count = 0
        self._turns = Turns(loop, self._release, PER_TURN)

    async def wait(self, client: str) -> bool:
        """Return False at once if too many wait."""
        if self._count >= WAITING_MAX or len(self._waiting.get(client, ())) >= WAITING_PER_CLIENT:
            return False
        if client not in self._waiting:
            self._turns.enter(client)
        turn = self._loop.create_future()
        self._waiting.setdefault(client, deque()).append(turn)
        self._count += 1
        await turn
        return True

    def _release(self, client: str) -> bool:
        queue = self._waiting[client]
        self._count -= 1
        if not (turn := queue.popleft()).cancelled():
            turn.set_result(None)
        if not queue:
            del self._waiting[client]
        return bool(queue)


class Providers:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.channel: Channel[Any] | None = None
        self.identities = Identities()
        self.turns = VerificationTurns(loop)
        self._states: dict[Provider, ProviderState] = {}
        self._asking: dict[WantProvider, asyncio.Task[None]] = {}
        self._redeeming: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._reported: dict[tuple[Provider, str, Stage], float] = {}

    def state(self, provider: Provider) -> ProviderState:
        return self._states.get(provider) or ProviderState(provider, error="the supervisor has not answered")

    def learn(self, state: ProviderState) -> None:
        if state.keys != self.state(state.provider).keys:
            self.identities.clear()
        self._states[state.provider] = state

    def keep_only(self, providers: Collection[Provider]) -> None:
        """Call this when the logins of the configuration have changed."""
        self._states = {provider: state for provider, state in self._states.items() if provider in providers}
        self._reported.clear()
        self.identities.clear()

    def is_renewing(self, provider: Provider) -> bool:
        return WantProvider(provider, renew=True) in self._asking

    def ask(self, provider: Provider, *, renew: bool = False) -> asyncio.Future[None]:
        """Bring `state` up to date. All who wait share one question."""
        question = WantProvider(provider, renew)
        if question not in self._asking:
            self._asking[question] = asyncio.create_task(self._ask(question))
        return asyncio.shield(self._asking[question])

    async def _ask(self, question: WantProvider) -> None:
        try:
            if isinstance(reply := await self._request(question), ProviderState):
                self.learn(reply)
        finally:
            del self._asking[question]

    async def redeem(self, code: RedeemCode, client: str) -> Redeemed:
        async with self._redeeming.setdefault(client, asyncio.Semaphore(CODES_PER_CLIENT)):
            reply = await self._request(code)
        return reply if isinstance(reply, Redeemed) else Redeemed(error="the balancer is stopping", unavailable=True)

    async def _request(self, message: WantProvider | RedeemCode) -> object:
        try:
            return None if self.channel is None else await self.channel.request(message, timeout=REPLY_SECONDS)
        except ChannelError:  # the requests that wait get 503, unless the old keys serve them
            return None

    def report(self, login: TokenLogin, stage: Stage, detail: str) -> None:
        kind, now = (login.provider, login.client_id if isinstance(login, Oidc) else "", stage), monotonic()
        if self.channel is not None and not self.channel.closed and now >= self._reported.get(kind, now):
            self._reported[kind] = now + 1.0
            self.channel.send(LoginReport(*kind, detail[:_DETAIL_MAX]))
