"""A lock or a leadership that this process holds, until it is released or lost, or until the program ends."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial

from balancer.client.background import LAST_TRY, Cleanup, Delayed
from balancer.client.errors import CoordinationError, LeaseLostError, LockLostError, RefusedError
from balancer.client.holder import printable
from balancer.client.kv import TXN, comparison, created_at, delete, prefix_range, transaction
from balancer.client.lease import Context, Lease
from balancer.client.shutdown import CLIENT_CLOSED, release_after_close, untrack
from balancer.cluster.store.requests import Compare, PutRequest
from balancer.cluster.store.responses import TxnResponse

# The holder of a lock begins to watch its own key only after this many seconds, because most locks are released
# earlier. A watch that begins late still gets all changes.
_WATCH_AFTER = 0.1
_TURNS_PER_TTL = 20  # an event loop with fewer turns has no time to open a watch between two renewals


class Grant:
    """A lock or a leadership that this client holds.

    `token` is the fencing token: the create_revision of `key`. Each holder has a higher token than the holder before
    it. So a resource can refuse a write if it has already seen a higher token. To protect a write to a key of the
    cluster, add `guard` to the conditions of the transaction. The cluster then makes the write only while the grant is
    valid.

    `lost` is set when the grant ended or may have ended, and `why` has the reason. A lost grant never becomes valid
    again. Code that blocks the event loop must check `held` before each action, because `held` reads the clock.

    `reusable` means that no late request can create `key` again, so that another lock may use the lease afterwards.
    `release` deletes `bound_keys` together with `key`.
    """

    def __init__(
        self,
        context: Context,
        lease: Lease,
        key: bytes,
        token: int,
        *,
        reusable: bool = False,
        bound_keys: tuple[bytes, ...] = (),
    ) -> None:
        self.key = key
        self.token = token
        self.given_up = False
        self.on_release: Callable[[], None] | None = None  # lets the lock object forget this grant
        self.guarded_tasks: list[object] = []  # those inside `while_held`
        self._bound_keys = bound_keys
        self._context = context
        self._lease = lease
        self._reusable = reusable
        self._unanswered_changes = context.calls.endpoints.unanswered_changes
        self._watching: Delayed | None = None
        self.on_give_up: Callable[[], None] | None = None  # ends the interruption of its block

    def __repr__(self) -> str:
        if self.held:
            state = "held"
        elif self.why:
            state = f"lost: {self.why}"
        else:
            state = "inherited" if self.inherited else "released"
        return f"<{type(self).__name__} {printable(self.key)!r} token={self.token} {state}>"

    @property
    def guard(self) -> Compare:
        """A condition for transactions that is true while this grant is valid."""
        return created_at(self.key, self.token)

    @property
    def lost(self) -> asyncio.Event:
        """An event that is set when the grant is lost. It is not set when the holder releases the grant."""
        return self._lease.lost

    @property
    def why(self) -> str:
        """The reason why the grant is lost, or ""."""
        return self._lease.why

    @property
    def held(self) -> bool:
        """Whether the grant is valid now, by the clock of this process."""
        return self._lease.held

    @property
    def remaining(self) -> float:
        """The seconds for which the grant would stay valid if the cluster became unreachable now."""
        return self._lease.remaining

    @property
    def lease(self) -> Lease:
        """The lease of the grant. Other keys can be bound to it as well."""
        self._reusable = False  # those keys must end with the grant
        return self._lease

    @property
    def inherited(self) -> bool:
        """Whether the grant belongs to a parent of this process."""
        return self._lease.inherited

    def on_loss(self, callback: Callable[[], None]) -> None:
        """Call `callback` at least once when the grant is lost. Any thread may call this."""
        self._lease.on_loss(callback)

    @asynccontextmanager
    async def while_held(self) -> AsyncIterator[None]:
        """Cancel the code inside the block when the grant is lost, and raise LockLostError."""
        task = asyncio.current_task()
        self.guarded_tasks.append(task)
        try:
            async with self._lease.while_held():
                yield
        except LeaseLostError:
            if self._lease.lost.is_set():
                raise self.loss() from None
            raise
        finally:
            self.guarded_tasks.remove(task)

    def loss(self) -> LockLostError:
        return LockLostError(f"{self.key.decode('utf-8', 'replace')} was lost: {self.why or 'it was given up'}")

    def watch_key(self) -> None:
        watch = partial(self._watch, asyncio.get_running_loop().time() + _WATCH_AFTER)
        self._watching = self._context.background.later(_WATCH_AFTER, watch, f"holding {self.key!r}")

    async def release(self) -> None:
        """End this grant, from any task. Raises LockLostError if it was lost. Further calls do nothing."""
        self._report_release()
        if self.given_up or self.inherited:
            return
        was_held = self.held
        await self.give_up(*self._bound_keys)
        if self.why or not was_held:
            raise self.loss()

    async def give_up(self, *also: bytes) -> None:
        """Release the grant. If it was still valid, delete the keys in `also` as well. Never raises errors of the
        cluster.

        If the cluster does not answer, the client warns, and goes on trying in the background.
        """
        if self.given_up or self.inherited:
            return
        self.given_up = True
        if self.on_give_up is not None:
            self.on_give_up()
            self.on_give_up = None
        if self._watching is not None:
            self._watching.cancel()
        if self.why == CLIENT_CLOSED:
            await release_after_close(self._lease, self._context, self._context.calls.endpoints.patience + LAST_TRY)
            return
        untrack(self._lease)
        if not self.held:
            self._lease.abandon()
            return
        self._lease.retire()
        releasing = self._context.background.insist(Cleanup(partial(self._release, also), self._lease.subject))
        await asyncio.wait([releasing], timeout=self._context.calls.endpoints.timeout + LAST_TRY)

    async def write(self, request: PutRequest) -> None:
        """Write a key if the grant is still valid. Raises LockLostError, NotReachedError and OutcomeUnknownError.

        Each write is applied at most once.
        """
        answer = await self._context.calls.change(TXN, transaction([self.guard], [request]), TxnResponse)
        if not answer.succeeded:
            self._lease.lose("its key is gone")
            raise self.loss()

    async def _release(self, also: tuple[bytes, ...]) -> None:
        calls = self._context.calls
        if also or self._reusable:
            # The guard keeps a late copy from deleting the next key with this name.
            release = transaction([self.guard], [delete(key) for key in (self.key, *also)])
            with suppress(RefusedError):  # the revocation deletes our key, too
                answer = await calls.repeat(TXN, release, TxnResponse)
                is_certain = calls.endpoints.unanswered_changes == self._unanswered_changes
                # A late release may find that the lease has expired after the work was done. That is no loss.
                if is_certain and not answer.succeeded and not self._lease.is_overdue():
                    self._lease.why = "its key was deleted"  # the end of the block reports it
                elif is_certain and answer.succeeded and self._reusable and self._lease.recycle():
                    return
        await self._lease.send_revocation()

    def _report_release(self) -> None:
        on_release = self.on_release
        self.on_release = None
        if on_release is not None:
            on_release()

    async def _watch(self, due: float) -> None:
        try:
            await self._until_loop_has_time(due)
            await self._follow_key()
        except Exception:
            self._lease.lose("an internal error has ended the watch of its key")
            raise

    async def _follow_key(self) -> None:
        """Watch our key, because another client may delete the key while the lease still exists."""
        context = self._context
        queue = prefix_range(self.key[: self.key.rindex(b"/") + 1])
        revision = self.token
        while not self.why:
            if context.deletions.has_room(queue):
                with context.deletions.follow(queue, revision, self._on_deleted) as ended:
                    await ended.wait()
            elif checked := await context.key_checks.next(self.key, self.token):
                if (self.key, self.token) in checked.gone:
                    self._on_deleted([self.key])
                revision = checked.revision
                continue
            if not self.why:
                revision = await self._check_key() or revision
        if self.why != CLIENT_CLOSED:
            untrack(self._lease)

    async def _until_loop_has_time(self, due: float) -> None:
        """Wait while the program keeps the GIL for long. Each system call for a new connection would wait for it."""
        now = asyncio.get_running_loop().time
        while now() - due >= self._lease.ttl / _TURNS_PER_TTL:
            due = now() + _WATCH_AFTER
            await asyncio.sleep(_WATCH_AFTER)

    async def _check_key(self) -> int:
        """Return the revision at which our key was read, or 0 if the cluster did not answer."""
        try:
            async with self._context.background.renewals:
                answer = await self._context.calls.read(TXN, comparison([self.guard]), TxnResponse, hedged=True)
        except CoordinationError:
            await asyncio.sleep(_WATCH_AFTER)
            return 0
        if not answer.succeeded:
            self._on_deleted([self.key])
        return answer.header.revision

    def _on_deleted(self, keys: list[bytes]) -> bool:
        if self.key in keys:
            self._lease.lose("its key was deleted")
        return bool(self.why)
