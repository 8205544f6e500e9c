"""Explains, for the admin API, how a given request would be routed.

An explanation tests every route. That takes too long for the event loop, so a thread does this work. There is only one
such thread, so simultaneous questions need no extra memory.

Invariant: the thread gets only objects that never change.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from msgspec.structs import replace

from balancer.admin.api import json_response
from balancer.admin.change_requests import BadRequestError, decoded_body
from balancer.admin.status import BackendStatus
from balancer.clock import monotonic
from balancer.config.model import ResolvedBackend
from balancer.daemon.messages.worker import Prepare, Restrict
from balancer.daemon.part import Part
from balancer.diagnosis.explaining.backends import Running
from balancer.diagnosis.explaining.explanation import Explanation, PoolShares
from balancer.diagnosis.explaining.question import Asked, Question, QuestionError, checked
from balancer.diagnosis.explaining.way import explain
from balancer.health.standing import Standing, removed_standing
from balancer.protocols.http1.network_sets import NETWORK_FILES
from balancer.routing.restrictions import Restrictions
from balancer.transport.api.http_server import Request, Response

# After the standings of this many backends are read, the event loop gets time for other work.
_BACKENDS_PER_TURN: Final = 2000
_QUESTION_LIKE: Final = '{"method": "GET", "url": "http://shop.example/cart", "headers": ["Accept: text/html"]}'


class Explanations(Part):
    """Explains requests. `generation` returns the configuration in use, and `backends_of` the state of a pool's
    backends. `standing` returns the standing of the backend in a slot, or None if no backend has this slot.
    """

    def __init__(
        self,
        generation: Callable[[], Prepare],
        backends_of: Callable[[str], Awaitable[list[BackendStatus]]],
        standing: Callable[[int], Standing | None],
        restrictions: Callable[[], Restrict] = Restrict,
    ) -> None:
        self._generation = generation
        self._backends_of = backends_of
        self._standing = standing
        self._restrictions = restrictions
        self._turn = asyncio.Lock()
        self._thread = ThreadPoolExecutor(1, "explain")  # the thread starts with the first question
        self.paths = {"/api/v1/explain": {"POST": self._answer}}

    async def _answer(self, request: Request) -> Response:
        try:
            asked = checked(decoded_body(request, Question, _QUESTION_LIKE))
            async with self._turn:
                return json_response(await self._explanation(asked))
        except QuestionError as error:
            raise BadRequestError(400, "bad_question", str(error)) from None

    async def _explanation(self, asked: Asked) -> Explanation:
        generation = self._generation()
        standings = []
        for place, backend in enumerate(generation.backends, start=1):
            # A backend has no standing while a reload is removing it.
            standings.append(self._standing(backend.slot) or removed_standing(backend.slot))
            if place % _BACKENDS_PER_TURN == 0:
                await asyncio.sleep(0)
        loop = asyncio.get_running_loop()
        found = await loop.run_in_executor(self._thread, _explain, asked, generation, standings, self._restrictions())
        if found.pool is not None:
            found.pool = _with_states(found.pool, await self._backends_of(found.pool.name))
        return found


def _with_states(pool: PoolShares, backends: Sequence[BackendStatus]) -> PoolShares:
    by_name = {backend.name: backend for backend in backends}
    rows = []
    for row in pool.backends:
        backend = None if row.state else by_name.get(row.name)  # an unresolved backend has its state
        rows.append(row if backend is None else replace(row, state=backend.state, health=backend.health))
    return replace(pool, backends=tuple(rows))


def _explain(asked: Asked, generation: Prepare, standings: Sequence[Standing], restrict: Restrict) -> Explanation:
    """Explain a request. `standings` has one entry for each backend of the generation."""
    backends: dict[str, list[tuple[ResolvedBackend, Standing]]] = {pool.name: [] for pool in generation.config.pools}
    for backend, standing in zip(generation.backends, standings, strict=True):
        backends[backend.pool].append((backend, standing))
    NETWORK_FILES.use(generation.files)  # in the supervisor, only this thread uses them
    restrictions = Restrictions(restrict.blocks, restrict.routes, monotonic())
    return explain(generation.config, asked, Running(backends, generation.files, restrictions))
