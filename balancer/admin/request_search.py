"""Asks the other balancers of a cluster for their kept requests, because only one may have had the visitor.

Invariant: questions and answers are encrypted while the cluster stores them. They have addresses and paths of visitors.
"""

import asyncio
import base64
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

import msgspec

from balancer.admin.changes import OutOfReachError
from balancer.admin.deployments import Relayed
from balancer.admin.kept_requests import RequestList, merged
from balancer.admin.tokens import Tokens
from balancer.credentials.cluster_token import ClusterToken, Purpose

SEARCH: Final = "/requests"  # in place of the pool of an order; no pool has such a name
ANSWER_WITHIN: Final = 4.0  # seconds
FROM_EACH_MAX: Final = 200  # requests; the answer must fit into one key
_NOT_JSON: Final = "JSON is malformed", "Expected `object`"  # release 0.10 takes a question for a deployment's order


class Search(msgspec.Struct, frozen=True):
    limit: int
    request_id: str = ""
    client: str = ""


class RequestSearch:
    """`send(balancer, pool, order)` relays an order. `signers()` are the keys that all balancers accept."""

    def __init__(
        self, send: Callable[[str, str, str], Awaitable[Relayed]], signers: Callable[[], Awaitable[Tokens]]
    ) -> None:
        self._send = send
        self._signers = signers

    async def add_others(self, search: Search, own: dict[str, RequestList], others: Iterable[str]) -> RequestList:
        """`own` has the result of this balancer, by its name."""
        names = sorted(others)
        results = dict(zip(names, await asyncio.gather(*(self._ask(name, search) for name in names)), strict=True))
        found = {name: result for name, result in results.items() if isinstance(result, RequestList)}
        not_asked = {name: result for name, result in results.items() if isinstance(result, str)}
        return msgspec.structs.replace(merged(own | found, search.limit), not_asked=not_asked)

    async def _ask(self, balancer: str, search: Search) -> RequestList | str:
        """Returns the reason if there is no answer."""
        if not (await self._signers()).full:
            return "that needs a cluster token, or the same `admin.token_file` at all balancers"
        try:
            async with asyncio.timeout(ANSWER_WITHIN):
                answer = await self._send(balancer, SEARCH, await self._sealed(search))
            if answer.status == 200:
                return await self._opened(answer.body, RequestList)
        except TimeoutError:
            return f"no answer came through the cluster within {ANSWER_WITHIN:g} s"
        except (OutOfReachError, ValueError) as error:
            return str(error)
        is_older = answer.code == "bad_body" or answer.body.startswith(_NOT_JSON)
        return "its release cannot answer this; run `balancer why` there" if is_older else answer.body

    async def answer(self, order: str, find: Callable[[Search], Awaitable[RequestList]]) -> Relayed:
        try:
            search = await self._opened(order, Search)
        except ValueError as error:
            return Relayed(409, str(error), "refused")
        found = await find(msgspec.structs.replace(search, limit=min(search.limit, FROM_EACH_MAX)))
        return Relayed(200, await self._sealed(found))

    async def _token(self) -> ClusterToken:
        signers = await self._signers()
        return ClusterToken((signers.full or "", *signers.others))

    async def _sealed(self, value: Search | RequestList) -> str:
        sealed = (await self._token()).seal(Purpose.REQUESTS, type(value).__name__, msgspec.json.encode(value))
        return base64.b64encode(sealed).decode()

    async def _opened[T](self, text: str, kind: type[T]) -> T:
        """Raises ValueError."""
        opened = (await self._token()).unseal(Purpose.REQUESTS, kind.__name__, base64.b64decode(text))
        return msgspec.json.decode(opened.value, type=kind)
