"""Passes the orders of `deploy --cluster` and `config push` to other balancers, whose admin addresses are private.

An order and its answer end with a lease of their own. The lease of the sender's presence would not survive a stall.

Invariant: a balancer obeys only orders that are signed with one of its tokens, and none if it has none. So the
right to write keys does not become the right to choose its backends. An order's signature covers the one write that
stores it, so a copy is invalid. Answers are signed too.

No clock decides whether an order is too old. Its lease does, but an election or a restore renews that. So an order is
valid only in the cluster and the term in which it was sent. A sender that still waits then sends it again.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from balancer.admin.authors import NOBODY, Author
from balancer.admin.changes import OutOfReachError
from balancer.admin.deployments import Relayed
from balancer.client.kv import get, modified_at, put
from balancer.clock import wall
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.responses import Event, KeyValue, RangeResponse, ResponseHeader
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.key_space import LOOK_EVERY, KeySpace
from balancer.fleet.keys import ANSWERS, ORDERS
from balancer.fleet.link import Reached
from balancer.fleet.protection import Keyring, NotSignedError
from balancer.fleet.values import Envelope, Reply

SHARED_CONFIG: Final = ""  # in place of a pool, for the orders of `balancer config push`
ANSWER_WITHIN: Final = 25.0  # seconds; an order may probe servers and read the file
_FRESH: Final = 120.0  # seconds, for the orders of release 0.10, which name no term
_NOT_SIGNED: Final = Relayed(
    409,
    "the order or its answer has no valid signature; all balancers need `admin.token_file` with the same token, "
    "or the same cluster token",
    "refused",
)
_OUTDATED: Final = Relayed(409, "the order is from before an election, or the clocks differ; try again", "outdated")


class OrderRelay:
    def __init__(self, keys: KeySpace, obey: Callable[[str, str, Author], Awaitable[Relayed]]) -> None:
        self.nodes = keys.nodes
        self._keys = keys
        self._link = keys.link
        self._obey = obey
        self._prefix = ORDERS.at(f"{keys.name}/")
        self._arrived = asyncio.Event()

    async def send(
        self, balancer: str, pool: str, order: str, *, is_patient: bool = True, author: Author = NOBODY
    ) -> Relayed:
        """Raises OutOfReachError. A patient sender still waits when the receiver has stopped, as for a restart."""
        not_reached = OutOfReachError(f"balancer {balancer} is not reached through the cluster")
        if balancer not in self.nodes.running:
            raise not_reached
        if not (await self._keys.signers()).full:
            return _NOT_SIGNED
        try:
            async with asyncio.timeout(ANSWER_WITHIN):
                envelope, answer = Envelope(pool, order, wall(), author=author), _OUTDATED
                while answer == _OUTDATED:
                    answer = await self._exchange(balancer, envelope, None if is_patient else not_reached)
            return answer
        except TimeoutError:
            raise OutOfReachError(f"balancer {balancer} does not answer within {ANSWER_WITHIN:g} s") from None
        except CoordinationError as error:
            raise OutOfReachError(f"{not_reached}: {error}") from None
        except NotSignedError:
            return _NOT_SIGNED
        except UnreadableJsonError as error:
            raise OutOfReachError(f"the answer of balancer {balancer} cannot be read: {error}") from None

    async def _exchange(self, balancer: str, envelope: Envelope, if_stopped: OutOfReachError | None) -> Relayed:
        client, name = self._link.client, secrets.token_hex(8)
        path = ORDERS.at(f"{balancer}/{name}").encode()
        async with client.lease(ORDERS.lease) as lease, lease.while_held():
            header = (await client.range(get(path))).header
            term = (await self._keys.keyring()).sign(*_term_of(path, header))
            await self._keys.write(ORDERS.put(f"{balancer}/{name}", replace(envelope, term=term), lease.id))
            while (answer := await client.get(ANSWERS.at(name), serializable=True)) is None:
                if if_stopped is not None and balancer not in self.nodes.running:
                    raise if_stopped
                await asyncio.sleep(LOOK_EVERY)
        return ANSWERS.decode(replace(answer, key=path), await self._keys.keyring()).answer

    async def run(self) -> None:
        def read(answer: RangeResponse) -> None:
            if answer.kvs:
                self._arrived.set()

        def apply(event: Event) -> None:
            if event.kv.value:
                self._arrived.set()

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._link.keep_following("deployments", self._prefix, read=read, apply=apply))
            await self._arrived.wait()  # most clusters never have an order
            tasks.create_task(self._link.keep("orders of deployments", self._answer_orders))

    async def _answer_orders(self, reached: Reached) -> None:
        """Orders are read again, because a watch may deliver one that its sender has given up long ago."""
        client = self._link.client
        while True:
            self._arrived.clear()
            orders = await client.get_prefix(self._prefix)
            reached()
            for order in [each for each in orders.kvs if each.value]:
                reply = ANSWERS.encode(
                    Reply(await self._answer(order, orders.header)), order, await self._keys.keyring()
                )
                path = ANSWERS.at(ORDERS.name_of(order).rpartition("/")[2])
                done = [put(path, reply, lease=order.lease), put(order.key, b"", lease=order.lease)]
                await client.txn([modified_at(order.key, order.mod_revision)], then=done)
            await self._arrived.wait()

    async def _answer(self, order: KeyValue, header: ResponseHeader) -> Relayed:
        try:
            envelope = ORDERS.decode(order, await self._keys.keyring())
        except NotSignedError:
            return _NOT_SIGNED
        except UnreadableJsonError as error:
            return Relayed(400, str(error), "bad_body")
        if not _is_current(envelope, _term_of(order.key, header), await self._keys.keyring()):
            return _OUTDATED
        return await self._obey(envelope.pool, envelope.order, envelope.author)


def _term_of(path: bytes, header: ResponseHeader) -> tuple[object, ...]:
    return "term", path, header.cluster_id, header.raft_term


def _is_current(envelope: Envelope, term: tuple[object, ...], ring: Keyring) -> bool:
    if not envelope.term:
        return abs(wall() - envelope.sent) <= _FRESH
    try:
        ring.verify(envelope.term, *term)
    except NotSignedError:
        return False
    return True
