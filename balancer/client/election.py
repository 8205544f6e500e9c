"""Elections: at most one client leads at a time, and every client can read the current leader."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import Self

from balancer.client.acquire import Acquirable, Acquisition, Interrupt, Timeout, Usage
from balancer.client.claim import Claim, Name, oldest
from balancer.client.contender import Contender, Terms
from balancer.client.errors import ClosedError, CompactedError, CoordinationError, NotReachedError
from balancer.client.grant import Grant
from balancer.client.holder import own_identity, printable
from balancer.client.kv import RANGE, Text, get_prefix, put, to_bytes
from balancer.client.lease import Context, Lease
from balancer.client.retries import Retries, is_transient, log
from balancer.client.shutdown import CLIENT_CLOSED, Caller
from balancer.client.watch import Watch, create_request
from balancer.cluster.store.responses import Event, EventType, KeyValue, RangeResponse


class Leadership(Grant):
    """A leadership that this client holds: a grant with a value that other clients can read."""

    async def proclaim(self, value: Text) -> None:
        """Publish another value. Raises LockLostError, NotReachedError and OutcomeUnknownError."""
        await self.write(put(self.key, value, lease=self.lease))

    async def resign(self) -> None:
        """Give up the leadership before the block ends. The next candidate then leads."""
        await self.give_up()


class Campaign(Acquisition[Leadership]):
    """An acquisition of a leadership: `async with election.campaign("node-1") as leadership: ...`."""

    def __init__(
        self,
        context: Context,
        name: Name,
        lease: Lease,
        value: Text | None,
        *,
        timeout: float | None = None,
        rejoin: bool = True,
        usage: Usage,
    ) -> None:
        super().__init__(context, name, lease, timeout=timeout, rejoin=rejoin, usage=usage)
        self._known_by = value

    def _new_contender(self, caller: Caller) -> Contender[Leadership]:
        return _Candidate(self._terms, caller, self._known_by)


class _Candidate(Contender[Leadership]):
    _KIND = "leadership"

    def __init__(self, terms: Terms, caller: Caller, value: Text | None) -> None:
        super().__init__(terms, caller)
        self._known_by = own_identity() if value is None else to_bytes(value)

    def _value(self) -> bytes:
        return self._known_by

    def _granted(self, claim: Claim) -> Leadership:
        return Leadership(self._context, self._lease, claim.key, claim.token)


class Candidacy:
    """Decides for `run` of both clients whether another campaign follows. Each attempt runs in `attempt`."""

    def __init__(self, name: bytes) -> None:
        self.pause = 0.0
        """Seconds to wait before the next attempt."""
        self._subject = f"the candidate for {printable(name)}"
        self._retries = Retries(self._subject)
        self._leadership: Leadership | None = None

    def elected(self, leadership: Leadership) -> None:
        self._leadership = leadership
        self._retries.succeeded()

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Suppress the errors of a loss or an outage."""
        try:
            yield
        except ClosedError:
            raise
        except Exception as error:
            if cause := _transient_cause(error):
                if self._leadership is not None and self._leadership.why == CLIENT_CLOSED:
                    raise ClosedError from None
                self.pause = self._retries.failed(cause)
                return
            log.warning("%s gives up: %r", self._subject, error)  # the exception of a task may never be read
            raise


def _transient_cause(error: Exception) -> CoordinationError | None:
    if isinstance(error, ExceptionGroup):  # from a task group in the leader's function
        causes = [_transient_cause(each) for each in error.exceptions]
        return causes[0] if all(causes) else None
    return error if isinstance(error, CoordinationError) and is_transient(error) else None


class Election(Acquirable[Leadership]):
    """One election. It works like a lock: `async with client.election("scheduler") as leadership: ...`.

    Its settings are also the defaults of `campaign` and `run`.
    """

    def __init__(
        self,
        context: Context,
        name: Name,
        *,
        value: Text | None = None,
        ttl: float = 10.0,
        timeout: float | None = None,
        margin: float | None = None,
        usage: Usage,
    ) -> None:
        super().__init__(context, name, Lease(context, ttl, margin), timeout=timeout, usage=usage)
        self._context = context
        self._known_by = value
        self._ttl = ttl
        self._margin = margin

    def __repr__(self) -> str:
        return f"<Election {printable(self.name)!r}>"

    def _new_contender(self, caller: Caller) -> Contender[Leadership]:
        return _Candidate(self._terms, caller, self._known_by)

    def campaign(
        self,
        value: Text | None = None,
        *,
        ttl: float | None = None,
        timeout: Timeout = ...,
        margin: float | None = None,
        rejoin: bool = True,
        thread_local: bool | None = None,
        interrupt: Interrupt | None = None,
    ) -> Campaign:
        """Become a candidate, with other settings than those of the election. The block begins when this client leads.

        If the lease ends because the cluster cannot be reached, the client stays a candidate with a new lease. With
        `rejoin=False`, it gets LeaseLostError instead.
        """
        lease = Lease(self._context, self._ttl if ttl is None else ttl, self._margin if margin is None else margin)
        return Campaign(
            self._context,
            self.name,
            lease,
            self._known_by if value is None else value,
            timeout=self._timeout if timeout is ... else timeout,
            rejoin=rejoin,
            usage=self._usage.updated(thread_local, interrupt),
        )

    async def run[T](
        self,
        function: Callable[[Leadership], Awaitable[T]],
        *,
        value: Text | None = None,
        ttl: float | None = None,
        margin: float | None = None,
    ) -> T:
        """Call `function` whenever this client leads. At a loss, cancel it and campaign again. `close` cancels it too.

        Outages and the election's `timeout` do not end this call. It ends when `function` returns as leader, or raises
        an error of another cause.
        """
        candidacy = Candidacy(self.name)
        while True:
            with candidacy.attempt():
                campaign = self.campaign(value, ttl=ttl, timeout=None, margin=margin)
                async with campaign as leadership, leadership.while_held() if self._usage.interrupt else nullcontext():
                    candidacy.elected(leadership)
                    return await function(leadership)
            await asyncio.sleep(candidacy.pause)

    async def leader(self) -> KeyValue | None:
        """Return the key of the leader, or None if there is no leader. Raises NotReachedError and RefusedError.

        The value of this key is what the leader published. Its create_revision is the fencing token.
        """
        answer = await self._context.calls.read(RANGE, oldest(self.name + b"/"), RangeResponse, hedged=True)
        return answer.kvs[0] if answer.kvs else None

    def observe(self) -> Observation:
        """Follow the leaders: `async with election.observe() as leaders: async for kv in leaders: ...`.

        The iteration begins with the current leader, and continues with each new leader or new value.
        """
        return Observation(self._context, self.name + b"/")


class Observation:
    """An iterator over the leaders of an election.

    It may skip a leader that led only for a short time. If no member can be reached, the iteration waits until a member
    answers. Entering the block raises NotReachedError. Entering and iterating raise RefusedError. The keys of all
    candidates are kept in memory.
    """

    def __init__(self, context: Context, prefix: bytes) -> None:
        self._context = context
        self._prefix = prefix
        self._keys: dict[bytes, KeyValue] = {}
        self._watch: Watch | None = None
        self._last = (b"", 0)
        self._whole = True  # False while `_keys` has only a part of the changes from the last revision

    async def __aenter__(self) -> Self:
        await self._begin()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._end()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> KeyValue:
        while True:
            leader = min(self._keys.values(), key=lambda kv: kv.create_revision, default=None)
            if self._whole and leader is not None and (leader.key, leader.mod_revision) != self._last:
                self._last = (leader.key, leader.mod_revision)
                return leader
            if self._watch is None:
                with suppress(NotReachedError):
                    await self._begin()
                continue
            try:
                event = await anext(self._watch)
                self._take(event)
                self._whole = self._watch.revision >= event.kv.mod_revision
            except CompactedError:
                await self._end()

    def _take(self, event: Event) -> None:
        if event.type is EventType.DELETE:
            self._keys.pop(event.kv.key, None)
        else:
            self._keys[event.kv.key] = event.kv

    async def _begin(self) -> None:
        """Read all candidates, then watch for changes after the revision of this read."""
        request = get_prefix(self._prefix)
        answer = await self._context.calls.read(RANGE, request, RangeResponse)
        self._keys = {kv.key: kv for kv in answer.kvs}
        self._whole = True
        watch = Watch(
            self._context.calls,
            create_request(request.key, request.range_end, start_revision=answer.header.revision + 1),
            seen=answer.header.revision,
        )
        self._watch = await watch.__aenter__()

    async def _end(self) -> None:
        watch, self._watch = self._watch, None
        if watch is not None:
            await watch.__aexit__(None, None, None)
