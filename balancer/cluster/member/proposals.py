"""Sends commands to the log, and passes their answers to the callers that wait for them.

Invariant: each command is applied at most once, however often it is sent. Each caller gets exactly one result: the
answer, a refusal, or the error for an unknown outcome.

Each command has a session and a number, and the state machine remembers the answer for each number (thesis 6.3). If a
number arrives again, the state machine returns the remembered answer. So a member can send a command again after each
change of the leader.

Clients number their own changes (`NumberedProposals`). The member numbers all other commands itself, in a session that
lasts until the member stops (`Proposals`).
"""

from collections import deque
from collections.abc import Callable
from typing import Protocol

from balancer.cluster.store.command import ANYONE, Caller, Command, RegisterSession, Request, Ticket, encode
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import NO_LEADER, UNKNOWN_SESSION

type Done = Callable[[object], None]
"""A callback that gets the answer to a command, or a CoordinationError."""

MOST = 10_000
"""The limit for commands in progress, which are all kept in memory. Further requests are refused, as in etcd."""
AGAIN = 0.5
"""Seconds after which a command is sent again, because the message may have been lost."""
WAITERS_MAX = 16
"""The maximum number of callers that wait for the same command.

If an attempt of a client times out, the client may repeat the command while the first attempt still waits here.
"""
CLIENTS_FIRST = 1 << 62
"""The lowest number with which the commands of clients are sent. The member's own commands have lower numbers."""

type _Name = tuple[int, int, str]
"""Identifies a command: its session, its number in the session, and its user.

The user is included so that no user gets the answer to a command of another user.
"""


def no_leader() -> CoordinationError:
    """Return the error for a request that failed because no leader is known."""
    return NO_LEADER.error()


def timed_out() -> CoordinationError:
    """Return the error for a request whose outcome is unknown."""
    return CoordinationError(Code.UNAVAILABLE, "etcdserver: request timed out")


def too_many() -> CoordinationError:
    """Return the error for a request that was refused before it was sent."""
    return CoordinationError(Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")


def _is_unknown_session(answer: object) -> bool:
    return isinstance(answer, CoordinationError) and answer.message == UNKNOWN_SESSION.message


class Carrier(Protocol):
    """Send a command with its number to the log of the leader. Returns False if this is not possible now."""

    def __call__(self, data: bytes, number: int) -> bool: ...


class _Pending:
    __slots__ = ("copies", "data", "deadline", "number", "sent", "waiters")

    def __init__(self, number: int, data: bytes) -> None:
        self.number = number  # the number that is sent with this command
        self.data = data
        self.sent = float("-inf")  # the time when it was last sent
        self.copies = 0  # how often it was sent
        self.waiters: list[tuple[float, Done]] = []  # the deadline and the callback of each caller
        self.deadline = float("inf")  # the earliest of these deadlines


class NumberedProposals:
    """Commands that already have a session and a number. Not thread-safe. `now` is in seconds and never decreases.

    A client that gets no answer repeats its change, perhaps at another member. So several members may send the same
    command, and this member may receive it twice. The log may then contain several copies of the command. Each caller
    gets the answer to the first copy. `first` is the number that is sent with the first command.
    """

    def __init__(self, carry: Carrier, *, first: int = CLIENTS_FIRST) -> None:
        self._carry = carry
        self._pending: dict[_Name, _Pending] = {}  # in the order of their arrival
        self._names: dict[int, _Name] = {}  # by the number that is sent with each command
        self._next = first

    def __len__(self) -> int:
        return len(self._pending)

    @property
    def oldest(self) -> int | None:
        return next(iter(self._pending))[1] if self._pending else None

    def submit(
        self, request: Request, ticket: Ticket, now: float, *, deadline: float, done: Done, caller: Caller = ANYONE
    ) -> None:
        """Send a request with the session and the number of `ticket`. O(size of the request)."""
        name = (ticket.session, ticket.seq, caller.user)
        pending = self._pending.get(name)
        if len(self) >= MOST if pending is None else len(pending.waiters) >= WAITERS_MAX:
            done(too_many())
            return
        if pending is None:
            data = encode(Command(*ticket, request, user=caller.user, login=caller.login))
            pending = self._pending[name] = _Pending(self._next, data)
            self._names[self._next] = name
            self._next += 1
            self._send(pending, now)
        pending.waiters.append((deadline, done))
        pending.deadline = min(pending.deadline, deadline)

    def applied(self, session: int, seq: int, answer: object, *, user: str = "") -> None:
        """Pass the state machine's answer to the callers that wait for this command. There may be none."""
        pending = self._forget((session, seq, user))
        if pending is None:
            return
        # If the session has ended and the command was sent more than once, the outcome is unknown. An earlier copy may
        # have been applied. This member would not have seen that copy if it received a snapshot instead of the entries.
        uncertain = pending.copies > 1 and _is_unknown_session(answer)
        for _, done in pending.waiters:
            done(timed_out() if uncertain else answer)

    def refused(self, number: int) -> None:
        """Record that command `number` reached a member that was not the leader. The next tick sends it again."""
        name = self._names.get(number)
        if name is not None:
            self._pending[name].sent = float("-inf")

    def leader_changed(self, now: float) -> None:
        """Send all commands again, because the old leader may have lost them."""
        for pending in self._pending.values():
            pending.sent = float("-inf")
        self.tick(now)

    def tick(self, now: float) -> None:
        """Resend the commands that may be lost. Callers whose deadline has passed learn that the outcome is unknown.

        O(commands in progress).
        """
        if not self._pending:
            return
        late: list[Done] = []
        for name, pending in list(self._pending.items()):
            if pending.deadline <= now:
                late += [done for deadline, done in pending.waiters if deadline <= now]
                pending.waiters = [waiter for waiter in pending.waiters if waiter[0] > now]
                if not pending.waiters:
                    self._forget(name)
                    continue
                pending.deadline = min(deadline for deadline, _ in pending.waiters)
            if now - pending.sent >= AGAIN:
                self._send(pending, now)
        for done in late:
            done(timed_out())

    def give_up(self) -> None:
        """Forget all commands. Their callers get the error for an unknown outcome."""
        waiters = [done for pending in self._pending.values() for _, done in pending.waiters]
        self._pending.clear()
        self._names.clear()
        for done in waiters:
            done(timed_out())

    def _send(self, pending: _Pending, now: float) -> None:
        if self._carry(pending.data, pending.number):
            pending.sent = now
            pending.copies += 1

    def _forget(self, name: _Name) -> _Pending | None:
        pending = self._pending.pop(name, None)
        if pending is not None:
            del self._names[pending.number]
        return pending


class Proposals:
    """Commands that the member numbers itself, in one session that it registers before the first command.

    Not thread-safe. `now` is in seconds and never decreases. `token` is unique for each start of each member.
    """

    def __init__(self, carry: Carrier, token: int) -> None:
        self._carry = carry
        self._token = token
        self._session = 0
        self._registered_at = float("-inf")
        self._next = 1
        self._numbered = NumberedProposals(carry, first=1)  # number 0 is the command that registers the session
        self._unsent: deque[tuple[Request, float, Done, Caller]] = deque()  # commands that wait for the session

    def __len__(self) -> int:
        return len(self._numbered) + len(self._unsent)

    @property
    def session(self) -> int:
        """The id of the session, or 0 if it is not registered yet."""
        return self._session

    def submit(self, request: Request, now: float, deadline: float, done: Done, *, caller: Caller = ANYONE) -> None:
        """Send a request for a caller that has no ticket. O(size of the request)."""
        if len(self) >= MOST:
            done(too_many())
        elif self._session:
            self._send(request, now, deadline, done, caller)
        else:
            self._unsent.append((request, deadline, done, caller))
            self._register(now)

    def _send(self, request: Request, now: float, deadline: float, done: Done, caller: Caller) -> None:
        number = self._next
        self._next += 1
        ticket = Ticket(self._session, number, self._numbered.oldest or number)
        self._numbered.submit(request, ticket, now, deadline=deadline, done=done, caller=caller)

    def _register(self, now: float) -> None:
        if now - self._registered_at >= AGAIN:
            data = encode(Command(0, self._token, 0, RegisterSession()))
            self._registered_at = now if self._carry(data, 0) else float("-inf")

    # ---- results of the log

    def registered(self, token: int, session: int, now: float) -> None:
        """Record that a new session was registered. Use only the first session that has this object's `token`."""
        if token != self._token or self._session:
            return
        self._session = session
        while self._unsent:
            request, deadline, done, caller = self._unsent.popleft()
            self._send(request, now, deadline, done, caller)

    def applied(self, session: int, number: int, answer: object, *, user: str = "") -> None:
        """Pass on the answer to a command that the state machine applied. Commands of other members are ignored."""
        if session == self._session and _is_unknown_session(answer):
            # The cluster ended the session. The next request registers another one.
            self._session = 0
            self._registered_at = float("-inf")
            self._numbered.give_up()
        else:
            self._numbered.applied(session, number, answer, user=user)

    def refused(self, number: int) -> None:
        """See `NumberedProposals.refused`. Number 0 is the command that registers the session."""
        if number:
            self._numbered.refused(number)
        else:
            self._registered_at = float("-inf")

    def leader_changed(self, now: float) -> None:
        self._registered_at = float("-inf")
        self._numbered.leader_changed(now)
        self._tick_unsent(now)

    def tick(self, now: float) -> None:
        self._numbered.tick(now)
        if self._unsent:
            self._tick_unsent(now)

    def _tick_unsent(self, now: float) -> None:
        for _ in range(len(self._unsent)):
            request, deadline, done, caller = self._unsent.popleft()
            if deadline <= now:
                done(timed_out())
            else:
                self._unsent.append((request, deadline, done, caller))
        if self._unsent:
            self._register(now)

    def close(self) -> None:
        self._numbered.give_up()
        while self._unsent:
            self._unsent.popleft()[2](no_leader())
