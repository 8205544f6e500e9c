"""Passes the orders of `deploy --cluster` and `config push` to other balancers, whose admin addresses are private.

    /balancer/deploy/orders/NAME/ID  {"version": 1, "pool": "web", "order": "...", "sent": 1.7e9, "signature": "..."}
    /balancer/deploy/answers/ID      {"version": 1, "answer": {"status": 200, "body": "..."}, "signature": "..."}

Both keys end with a lease of their own. The lease of the sender's presence would not survive a short stall.

Invariant: a balancer obeys only fresh orders that are signed with one of its tokens, and none if it has none. So the
right to write keys does not become the right to choose its backends. An order's signature covers the one write that
stores it, so a copy is invalid. Answers are signed too.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from balancer.admin.authors import NOBODY, Author
from balancer.admin.changes import OutOfReachError
from balancer.admin.deployments import Relayed
from balancer.admin.tokens import Tokens
from balancer.client.kv import modified_at, put
from balancer.clock import wall
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import Event, EventType, KeyValue, RangeResponse
from balancer.disk.saved_json import UnreadableJsonError, decode
from balancer.fleet.link import ClusterLink, Reached
from balancer.fleet.presence.nodes import STALL_MAX, Nodes
from balancer.fleet.signed_keys import sign, signer_of

ORDERS: Final = "/balancer/deploy/orders/"
ANSWERS: Final = "/balancer/deploy/answers/"
SHARED_CONFIG: Final = ""  # in place of a pool, for the orders of `balancer config push`
VERSION: Final = 1
ANSWER_WITHIN: Final = 25.0  # seconds; an order may probe servers and read the file
FRESH: Final = 120.0  # seconds; clocks may differ by almost this much
_LOOK_EVERY: Final = 0.05
_NOT_SIGNED: Final = Relayed(
    409,
    "the order or its answer has no valid signature; all balancers need `admin.token_file` with the same token, "
    "or the same cluster token, and the same time",
    "refused",
)


class _Envelope(msgspec.Struct, frozen=True):
    pool: str
    order: str
    sent: float
    signature: str = ""
    version: int = VERSION
    author: Author = NOBODY  # release 0.10 signs without it; a rewritten key has another version, and so is invalid

    def signed_parts(self, key: bytes, create_revision: int, version: int) -> tuple[object, ...]:
        return key, create_revision, version, self.pool, self.order, self.sent


class _Reply(msgspec.Struct, frozen=True):
    answer: Relayed
    signature: str
    version: int = VERSION


class OrderRelay:
    """Call `connect` first."""

    def __init__(self, link: ClusterLink, nodes: Nodes) -> None:
        self._link = link
        self.nodes = nodes
        self._prefix = f"{ORDERS}{link.name}/"
        self._arrived = asyncio.Event()
        self.obey_pushes: Callable[[str], Awaitable[Relayed]] | None = None

    def connect(
        self, obey: Callable[[str, str, Author], Awaitable[Relayed]], tokens: Callable[[], Awaitable[Tokens]]
    ) -> None:
        self._obey = obey
        self._tokens = tokens

    async def send(
        self, balancer: str, pool: str, order: str, *, is_patient: bool = True, author: Author = NOBODY
    ) -> Relayed:
        """Raises OutOfReachError. A patient sender still waits when the receiver has stopped, as for a restart."""
        not_reached = OutOfReachError(f"balancer {balancer} is not reached through the cluster")
        if balancer not in self.nodes.running:
            raise not_reached
        token = (await self._tokens()).full
        if not token:
            return _NOT_SIGNED
        client = self._link.client
        name = secrets.token_hex(8)
        key = f"{ORDERS}{balancer}/{name}".encode()
        try:
            async with client.lease(STALL_MAX) as lease, lease.while_held(), asyncio.timeout(ANSWER_WITHIN):
                await self._store(key, _Envelope(pool, order, wall(), author=author), token, lease.id)
                while (answer := await client.get(ANSWERS + name, serializable=True)) is None:
                    if not is_patient and balancer not in self.nodes.running:
                        raise not_reached
                    await asyncio.sleep(_LOOK_EVERY)
            reply = decode(answer.value, _Reply, VERSION)
            return reply.answer if signer_of(reply.signature, await self._tokens(), key, reply.answer) else _NOT_SIGNED
        except TimeoutError:
            raise OutOfReachError(f"balancer {balancer} does not answer within {ANSWER_WITHIN:g} s") from None
        except CoordinationError as error:
            raise OutOfReachError(f"{not_reached}: {error}") from None
        except UnreadableJsonError as error:
            raise OutOfReachError(f"the answer of balancer {balancer} cannot be read: {error}") from None

    async def _store(self, key: bytes, envelope: _Envelope, token: str, lease: int) -> None:
        """The key is created empty, because the signature needs its revision. The order is its version 2."""
        client = self._link.client
        created = (await client.put(key, b"", lease=lease)).header.revision
        signed = msgspec.structs.replace(envelope, signature=sign(token, *envelope.signed_parts(key, created, 2)))
        await client.put(key, msgspec.json.encode(signed), lease=lease)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(
                self._link.keep_following("deployments", self._prefix, read=self._read, apply=self._apply)
            )
            await self._arrived.wait()  # most clusters never have an order
            tasks.create_task(self._link.keep("orders of deployments", self._answer_orders))

    def _read(self, answer: RangeResponse) -> None:
        if answer.kvs:
            self._arrived.set()

    def _apply(self, event: Event) -> None:
        if event.type is not EventType.DELETE and event.kv.value:
            self._arrived.set()

    async def _answer_orders(self, reached: Reached) -> None:
        """Orders are read again, because a watch may deliver one that its sender has given up long ago."""
        client = self._link.client
        while True:
            self._arrived.clear()
            orders = (await client.get_prefix(self._prefix)).kvs
            reached()
            for order in [each for each in orders if each.value]:
                answer = await self._answer(order, await self._tokens())
                token = (await self._tokens()).full or ""
                reply = msgspec.json.encode(_Reply(answer, sign(token, order.key, answer)))
                key = ANSWERS.encode() + order.key.rpartition(b"/")[2]
                done = [put(key, reply, lease=order.lease), put(order.key, b"", lease=order.lease)]
                await client.txn([modified_at(order.key, order.mod_revision)], then=done)
            await self._arrived.wait()

    async def _answer(self, order: KeyValue, tokens: Tokens) -> Relayed:
        try:
            envelope = decode(order.value, _Envelope, VERSION)
        except UnreadableJsonError as error:
            return Relayed(400, str(error), "bad_body")
        parts = envelope.signed_parts(order.key, order.create_revision, order.version)
        if not signer_of(envelope.signature, tokens, *parts) or abs(wall() - envelope.sent) > FRESH:
            return _NOT_SIGNED
        if envelope.pool == SHARED_CONFIG and self.obey_pushes is not None:
            return await self.obey_pushes(envelope.order)
        return await self._obey(envelope.pool, envelope.order, envelope.author)
