"""Sessions of clients. If a command arrives twice, it is executed only once, but both copies get the answer (Raft
thesis section 6.3).

A session keeps the answers that its client has not confirmed yet. The client confirms answers with the field
`answered_below` of later commands.

Invariant: only the log determines which session is dropped, so all members drop the same session. Commands of a dropped
session are refused and not executed, because they may have been executed before.
"""

from collections.abc import Iterator, Sequence

from balancer.cluster.store.command import Command, Result
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.refusals import ALREADY_ANSWERED, ANSWER_TOO_LARGE, TOO_MANY_REQUESTS, UNKNOWN_SESSION
from balancer.cluster.store.responses import DeleteRangeResponse, KeyValue, PutResponse, RangeResponse, TxnResponse
from balancer.cluster.store.tree.commands import Written

SESSIONS_MAX = 1000
"""The maximum number of sessions. The sessions of members and the sessions of clients are counted separately.

A member opens a session at each start. At the limit, a new session replaces the least recently used one.
"""

OWNED_MAX = 100
"""Per-user quota, so that one user cannot evict all others. At SESSIONS_MAX, evict this user's LRU session if the user
has reached the quota, else the global LRU.
"""

CLIENTS_FROM = 1 << 62
"""The lowest id for a client's session. Sessions of members have lower ids, so clients cannot use them."""

ANSWERS_MAX = 4096
"""The maximum number of unconfirmed answers in a session.

Further commands are refused. A member never has this many commands in progress.
"""

ANSWER_SIZE_MAX = 256 * 1024
"""The largest answer that a session keeps, in bytes of keys and values.

A larger answer is sent once, but is not kept. If the same command arrives again, it is refused.
"""

SESSION_SIZE_MAX = 4 * 1024 * 1024
"""The maximum size of all unconfirmed answers in one session, in bytes. An answer that does not fit is not kept."""

SIZE_MAX = 64 * 1024 * 1024
"""The maximum size of the unconfirmed answers in all sessions, in bytes.

Above this size, the least recently used sessions are dropped.
"""

ANSWER_COST = 256
"""Bytes that each answer adds to the size of its session, in addition to its keys and values."""

type Answer = Result | CoordinationError


class Session:
    """The unconfirmed answers of one client, by the numbers of its commands. `size` is their size in bytes.

    Only the user `owner` can use the session. `owner` is "" if the client had no user. A session of a member has no
    owner, and carries the commands of all users.
    """

    __slots__ = ("answered_below", "answers", "costs", "owner", "size")

    def __init__(self, answered_below: int = 0, owner: str = "") -> None:
        self.answered_below = answered_below
        self.owner = owner
        self.answers: dict[int, Answer] = {}
        self.costs: dict[int, int] = {}  # the share of each answer in `size`
        self.size = 0


class Sessions:
    """All sessions. `size` is the size of all their answers in bytes.

    Sessions of members and of clients are separate, so that many clients cannot end the session of a member.
    """

    def __init__(self) -> None:
        self.size = 0
        self._of_members: dict[int, Session] = {}  # the least recently used session is first
        self._of_clients: dict[int, Session] = {}

    def __len__(self) -> int:
        return len(self._of_members) + len(self._of_clients)

    def __iter__(self) -> Iterator[tuple[int, Session]]:
        """Iterate over the members' sessions, and then the clients' sessions.

        Each group begins with the least recently used.
        """
        yield from self._of_members.items()
        yield from self._of_clients.items()

    def _table_for(self, session_id: int) -> dict[int, Session]:
        return self._of_clients if session_id >= CLIENTS_FROM else self._of_members

    def register(self, session_id: int, owner: str = "") -> None:
        """Open the session `session_id` for the user `owner`. If there are too many sessions, an older session ends."""
        sessions = self._table_for(session_id)
        if len(sessions) >= SESSIONS_MAX:
            own = [each for each, session in sessions.items() if session.owner == owner]
            self._evict(sessions, own[0] if len(own) >= OWNED_MAX else next(iter(sessions)))
        sessions[session_id] = Session(owner=owner)

    def end_all_of(self, owner: str) -> None:
        """End all sessions of a deleted user. Otherwise, a new user with the same name could use them."""
        for session_id in [session_id for session_id, session in self._of_clients.items() if session.owner == owner]:
            self._evict(self._of_clients, session_id)

    def owners(self) -> list[tuple[int, str]]:
        """Return the id and the user of each session that belongs to a user."""
        return [(session_id, session.owner) for session_id, session in self._of_clients.items() if session.owner]

    def restore_owner(self, session_id: int, owner: str) -> None:
        """Restore the owner of a session. Raise ValueError if there is no such session."""
        session = self._of_clients.get(session_id)
        if session is None:
            raise ValueError(f"session {session_id} does not exist")
        session.owner = owner

    def restore(self, session_id: int, session: Session) -> None:
        """Restore a session. The caller restores all sessions in the order in which `__iter__` returned them."""
        self._table_for(session_id)[session_id] = session

    def restore_answer(self, session_id: int, seq: int, answer: Answer) -> None:
        """Restore an answer of a session. Raise ValueError if a valid session could not have this answer."""
        session = self._table_for(session_id).get(session_id)
        if session is None or seq in session.answers:
            raise ValueError(f"session {session_id} cannot contain this answer")
        self._add(session, seq, answer, size(answer))

    def is_repeated(self, command: Command) -> bool:
        session = self._table_for(command.session).get(command.session)
        return session is not None and (command.seq < session.answered_below or command.seq in session.answers)

    def recall(self, command: Command) -> Answer | None:
        """Return the answer to a command that was executed before, or None for a new command.

        If the command is new, the caller must execute it and pass the answer to `keep`. Raise CoordinationError if the
        command must not be executed.
        """
        sessions = self._table_for(command.session)
        session = sessions.get(command.session)
        if session is None or (session.owner != command.user and sessions is self._of_clients):
            raise UNKNOWN_SESSION.error()
        # Move the session to the end, as the most recently used.
        sessions[command.session] = sessions.pop(command.session)
        if command.answered_below > session.answered_below:
            self._confirm(session, command.answered_below)
        if command.seq < session.answered_below:
            raise ALREADY_ANSWERED.error()
        answer = session.answers.get(command.seq)
        if answer is None and len(session.answers) >= ANSWERS_MAX:
            raise TOO_MANY_REQUESTS.error()
        return answer and _unraised(answer)

    def keep(self, command: Command, answer: Answer) -> None:
        """Store the answer to a command. The caller must have just called `recall` for this command.

        `recall` has made the session the most recently used one, so this method never drops that session.
        """
        session = self._table_for(command.session)[command.session]
        added = size(answer)
        if added > ANSWER_SIZE_MAX or session.size + added > SESSION_SIZE_MAX:
            answer = ANSWER_TOO_LARGE.error()
            added = 0
        self._add(session, command.seq, _unraised(answer), added)
        for sessions in (self._of_clients, self._of_members):
            while self.size > SIZE_MAX and sessions and next(iter(sessions.values())) is not session:
                self._evict(sessions, next(iter(sessions)))

    def _evict(self, sessions: dict[int, Session], session_id: int) -> None:
        self.size -= sessions.pop(session_id).size

    def _add(self, session: Session, seq: int, answer: Answer, answer_size: int) -> None:
        cost = ANSWER_COST + answer_size
        session.answers[seq] = answer
        session.costs[seq] = cost
        session.size += cost
        self.size += cost

    def _confirm(self, session: Session, answered_below: int) -> None:
        """Drop the answers to commands with a `seq` below `answered_below`, because the client has received them.

        This takes O(newly confirmed answers), or O(kept answers) if that is less.
        """
        answers = session.answers
        if answered_below - session.answered_below > len(answers):
            confirmed = [seq for seq in answers if seq < answered_below]
        else:
            confirmed = [seq for seq in range(session.answered_below, answered_below) if seq in answers]
        for seq in confirmed:
            del answers[seq]
            cost = session.costs.pop(seq)
            session.size -= cost
            self.size -= cost
        session.answered_below = answered_below


def _unraised(answer: Answer) -> Answer:
    """Return the answer. If it is an exception, return a copy that was never raised.

    A raised exception keeps the local variables of its callers in memory, including the refused request.
    """
    return CoordinationError(answer.code, answer.message) if isinstance(answer, CoordinationError) else answer


def size(answer: object) -> int:
    if isinstance(answer, PutResponse):
        return 0 if answer.prev_kv is None else _size(answer.prev_kv)
    if isinstance(answer, RangeResponse):
        return _size_of_all(answer.kvs)
    if isinstance(answer, DeleteRangeResponse):
        return _size_of_all(answer.prev_kvs)
    if isinstance(answer, Written):
        return sum(len(path) + 128 for path, _ in answer.results)
    if isinstance(answer, TxnResponse):
        return sum(
            64 + size(part)
            for response in answer.responses
            for part in (
                response.response_range,
                response.response_put,
                response.response_delete_range,
                response.response_txn,
            )
            if part is not None
        )
    return 0


def _size_of_all(kvs: Sequence[KeyValue]) -> int:
    """Return the total size of the versions. If it exceeds ANSWER_SIZE_MAX, the result may be too low."""
    least = len(kvs) * 64
    return least if least > ANSWER_SIZE_MAX else sum(map(_size, kvs))


def _size(kv: KeyValue) -> int:
    return len(kv.key) + len(kv.value) + 64  # 64 bytes for the numeric fields
