"""A gateway with one state machine, without sockets. The tests control its clients and the time.

`World.begin` passes a request to the gateway as the HTTP server does. The body of a stream and the answer are passed
piece by piece. If a client leaves, its stream ends and its handler is cancelled.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextlib import suppress
from typing import Any, cast

import msgspec

from balancer.cluster.api.json.gateway import Gateway
from balancer.cluster.api.service import Watches
from balancer.cluster.api.user_calls import UserCalls
from balancer.cluster.peers.frames import FRAME_MAX, Change, Forward, KeepAlive, decode_frame, encode
from balancer.cluster.store import requests, requests_of_users
from balancer.cluster.store.command import ANYONE, Caller, Command
from balancer.cluster.store.command import Request as Asked
from balancer.cluster.store.command import encode as encode_command
from balancer.cluster.store.state_machine import StateMachine
from balancer.cluster.store.users import MEMBER_USER, ROOT
from balancer.transport.api.http_server import BodyStream, Request, Response
from tests.fuzz.findings import check
from tests.fuzz.gateway_grammar import LEASES, PASSWORD, SESSION, USER
from tests.fuzz.gateway_requests import Given
from tests.support.etcd.etcd_memory_service import UNNUMBERED, MemoryService
from tests.support.running.virtual_loop import VirtualLoop

TURNS_MAX = 20_000
PERMITTED = (b"foo", b"bar", b"a/b", b"a/c", b"lock/7")  # keys of the role
BUFFER_MAX = 64 * 1024  # of a stream's body that is not taken, beside one piece


class AtOnce(Executor):
    """Runs calls at once, and not in threads, because a VirtualLoop does not wait for threads."""

    def submit(self, call: Callable[..., Any], /, *given: Any, **named: Any) -> Future[Any]:
        done: Future[Any] = Future()
        done.set_result(call(*given, **named))
        return done


class Follower(MemoryService):
    """A member that also encodes each request for the leader, as followers do."""

    def __init__(self) -> None:
        super().__init__()
        self.users.admin_token.matches = lambda _: not self.users.enabled  # each input may reach its method
        self.users.passwords._threads = cast(Any, AtOnce())

    async def apply(self, request: Asked, caller: Caller = ANYONE) -> msgspec.Struct:
        command = Command(*(caller.ticket or UNNUMBERED), request, user=caller.user, login=caller.login)
        self._hand_on(Forward(1, encode_command(command)))
        return await super().apply(request, caller)

    async def renew(self, lease: int) -> int:
        self._hand_on(KeepAlive(1, lease))
        return await super().renew(lease)

    async def remaining(self, lease: int) -> int:
        self._hand_on(KeepAlive(1, lease, renew=False))
        return await super().remaining(lease)

    async def member_add(self, request: requests.MemberAddRequest, caller: Caller = ANYONE) -> Any:
        self._hand_on(Change(1, "add", 0, "".join(request.peerURLs[:1])))
        return await super().member_add(request, caller)

    async def member_remove(self, request: requests.MemberChangeRequest, caller: Caller = ANYONE) -> Any:
        self._hand_on(Change(1, "remove", request.ID))
        return await super().member_remove(request, caller)

    async def member_promote(self, request: requests.MemberChangeRequest, caller: Caller = ANYONE) -> Any:
        self._hand_on(Change(1, "promote", request.ID))
        return await super().member_promote(request, caller)

    async def move_leader(self, request: requests.MoveLeaderRequest, caller: Caller = ANYONE) -> Any:
        self._hand_on(Change(1, "transfer", request.targetID))
        return await super().move_leader(request, caller)

    @staticmethod
    def _hand_on(frame: Forward | KeepAlive | Change) -> None:
        """Check that the leader accepts the frame. Otherwise, it would close the connection to this follower."""
        payload = encode(frame)
        check(len(payload) <= FRAME_MAX and decode_frame(payload) == frame, "no frame that a leader takes")


type Call = tuple[str, Any, tuple[int, int, int] | None]  # its name, the message's fields that are not zero, the ticket


class Recorder:
    """Passes on the calls of the gateway, and records them."""

    def __init__(self, member: MemoryService) -> None:
        self._member = member
        self.calls: list[Call] = []
        self.users = RecordedUsers(member.users, self.calls)
        self.header = member.header

    @property
    def machine(self) -> StateMachine:
        return self._member.machine

    def __getattr__(self, name: str) -> Callable[..., Any]:
        call = getattr(self._member, name)

        def ask(*given: Any, **named: Any) -> Any:
            callers = [one for one in given if isinstance(one, Caller)]
            asked = given[0] if len(given) > len(callers) else {key: value for key, value in named.items() if value}
            ticket = callers[0].ticket if callers else None
            self.calls.append((name, plain(asked), None if ticket is None else tuple(ticket)))
            return call(*given, **named)

        return ask

    def watch(self, caller: Caller) -> RecordedWatches:
        return RecordedWatches(self._member, caller, self.calls)


class RecordedUsers:
    """Records the calls about users, but not those by which the gateway itself checks a caller."""

    def __init__(self, users: UserCalls, calls: list[Call]) -> None:
        self._users = users
        self._calls = calls

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._users, name)
        if name not in _ABOUT_USERS:
            return found

        def ask(request: msgspec.Struct, caller: Caller) -> Any:
            self._calls.append((type(request).__name__, plain(request), caller.ticket))
            return found(request, caller)

        return ask


_ABOUT_USERS = frozenset(
    ["authenticate", "add_user", "set_password", "change", "status", "get_user", "list_users", "get_role", "list_roles"]
)


class RecordedWatches(Watches):
    """Records the calls of a stream of watches."""

    def __init__(self, member: MemoryService, caller: Caller, calls: list[Call]) -> None:
        super().__init__(member, caller)
        self._calls = calls

    async def create(self, request: requests.WatchCreateRequest) -> None:
        self._calls.append(("create_request", plain(request), None))
        await super().create(request)

    async def cancel(self, watch_id: int) -> None:
        self._calls.append(("cancel_request", watch_id, None))
        await super().cancel(watch_id)

    async def request_progress(self) -> None:
        self._calls.append(("progress_request", None, None))
        await super().request_progress()


def plain(value: Any) -> Any:
    """The fields of a message that are not zero."""
    if isinstance(value, msgspec.Struct):
        fields = {name: plain(getattr(value, name)) for name in value.__struct_fields__}
        return {name: part for name, part in fields.items() if part or type(part) is dict}
    if isinstance(value, tuple):
        return [plain(part) for part in value]
    return int(value) if isinstance(value, int) and not isinstance(value, bool) else value


class Client:
    """The client of one request. `response` is set when there is a status. `pieces` is what the client has read."""

    def __init__(self, world: World, given: Given, token: str) -> None:
        self.given = given
        self.response: Response | None = None
        self.pieces: list[bytes] = []
        self.read_to_end = False
        self._world = world
        self._gone = asyncio.Event()
        body = given.body
        self.stream: BodyStream | None = None
        self._unsent = list(given.pieces)
        headers = {**given.headers, "authorization": token} if token else given.headers
        request = Request(given.method, given.target, "1.1", headers, body)
        if body and world.rules.streamed(request):
            self.stream = BodyStream(lambda: None)
            request = Request(given.method, given.target, "1.1", headers, b"", self.stream)
        self.task = asyncio.create_task(self._served(request))

    @property
    def waits(self) -> bool:
        """Whether the client still waits for a status."""
        return self.response is None

    async def _served(self, request: Request) -> None:
        """Handle the request as a connection of the HTTP server does."""
        self.response = response = await self._world.rules.handler(request)
        if isinstance(response.body, bytes | tuple):
            return
        try:
            if not self.given.reads:
                await self._gone.wait()
            async for piece in response.body:
                self.pieces.append(piece)
            self.read_to_end = True
        finally:
            await cast(Any, response.body).aclose()

    async def send(self) -> None:
        """Send the body piece by piece. Stop if too much of it waits to be read."""
        if self.stream is None:
            return
        for piece in self._unsent:
            if self.stream.full:
                return
            self.stream.feed(piece)
            await self._world.rest()
            check(self.stream._size <= BUFFER_MAX + len(piece), "a body that is not read is held")
        if self.given.ended:
            self.stream.end()

    async def leave(self) -> None:
        """Close the connection. Raises the exception of the handler, unless this is the cancellation."""
        if self.stream is not None:
            self.stream.end()
        self.task.cancel()
        await self._world.rest()
        check(self.task.done(), "the handler goes on although its client has gone")
        with suppress(asyncio.CancelledError):
            self.task.result()


class World:
    """A gateway and its clients. Make it inside a running VirtualLoop."""

    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        self._loop = cast(Any, loop)
        self.member = Follower()
        self.asked = Recorder(self.member)
        self.rules = Gateway(cast(Any, self.asked), hosts=frozenset(["kv.example"])).server().rules
        self.clients: list[Client] = []  # that stay
        self.faults: list[str] = []
        loop.set_exception_handler(lambda _, context: self.faults.append(f"{context}"))

    async def prepare(self) -> None:
        """Add a session of a client, some leases and keys, two users and a role."""
        member = self.member
        check((await member.open_session()).session == SESSION, "the first session has another number")
        for lease in LEASES:
            await member.lease_grant(requests.LeaseGrantRequest(TTL=30, ID=lease))
        for key in (b"foo", b"a/b", b"lock/8"):
            await member.put(requests.PutRequest(key, b"old", 8))
        change = member.users.change
        await change(requests_of_users.AuthRoleAddRequest(USER), ANYONE)
        for key in PERMITTED:
            permission = requests_of_users.Permission(key=key)
            await change(requests_of_users.AuthRoleGrantPermissionRequest(USER, permission), ANYONE)
        for user in (ROOT, USER):
            await member.users.add_user(requests_of_users.AuthUserAddRequest(user, PASSWORD), ANYONE)
            await change(requests_of_users.AuthUserGrantRoleRequest(user, user), ANYONE)

    async def need_users(self) -> str:
        """Enable users and return a token of root. Earlier inputs may have deleted root, so add it again."""
        users, machine = self.member.users, self.member.machine
        if machine.users.user(ROOT) is None:
            await users.add_user(requests_of_users.AuthUserAddRequest(ROOT, PASSWORD), ANYONE)
        await users.change(requests_of_users.AuthUserGrantRoleRequest(ROOT, ROOT), ANYONE)
        await users.change(requests_of_users.AuthEnableRequest(), ANYONE)
        await users.change(requests_of_users.SetTokenKey(b"key"), Caller(MEMBER_USER))
        await self.rest()
        root = machine.users.user(ROOT)
        assert root is not None
        return users.tokens.issue(machine.users, root, machine.applied_index)

    async def need_no_users(self) -> None:
        """Disable users."""
        if self.member.users.enabled:
            await self.member.users.change(requests_of_users.AuthDisableRequest(), Caller(MEMBER_USER))
            await self.rest()

    @property
    def revision(self) -> int:
        """The revision of the store."""
        return self.member.machine.revision

    def state(self, *, sessions: bool = True) -> tuple[object, ...]:
        """The parts of `StateMachine.hash`, but without the position in the log, which refused commands also change."""
        machine = self.member.machine
        space = machine.space
        found: tuple[object, ...] = (
            *(space.revision, space.compacted, space.log.first, space.size, space.digest),
            *(machine.leases.digest, len(machine.leases), machine.leases.size),
            *(machine.users.digest_with([]), machine.users.token_key),
        )
        if sessions:
            kept = [(number, one.answered_below, len(one.answers), one.size) for number, one in machine.sessions]
            found += (tuple(kept), tuple(machine.sessions.owners()))
        return found

    async def rest(self, turns: int = TURNS_MAX) -> None:
        """Run the loop until all tasks wait, or for at most `turns` turns. No time passes."""
        for _ in range(turns):
            if not self._loop._ready:
                return
            await asyncio.sleep(0)
        check(turns < TURNS_MAX, "it does not come to rest")

    async def begin(self, given: Given, token: str = "") -> Client:
        """Send a request. Returns when all tasks wait, or when the client has left."""
        client = Client(self, given, token)
        if given.leaves is not None:
            await self.rest(given.leaves)
            await client.leave()
            return client
        await self.rest()
        await client.send()
        await self.rest()
        return client

    async def let_pass(self, seconds: float) -> None:
        """Let time pass, so that leases can expire."""
        await asyncio.sleep(seconds)
        await self.rest()

    async def end(self) -> None:
        """Disconnect all clients, and check that nothing is left of them."""
        while self.clients:
            await self.clients.pop().leave()
        self.check_left()

    def check_left(self) -> None:
        """Check that no exception reached the loop. If no client is connected, check that nothing is left of earlier
        ones.
        """
        check(not self.faults, f"told to the loop: {self.faults}")
        if self.clients:
            return
        member, turns, synced = self.member, self.member._turns, self.member.hub._synced
        left = {
            "streams of watches": len(member.hub._streams),
            "watches": member.hub.watchers,
            "ranges that are watched": len(synced._keys) + len(synced._prefixes) + len(synced._others),
            "streams to be woken": len(member.wakers) + len(member.hub._ready),
            "callers for their turn": len(turns._callers),
            "claims that wait": len(turns._waiters),
            "claims to be given up": len(turns._releases),
            "tasks": len(asyncio.all_tasks()) - 1,
            "timers of streams": sum(map(_is_of_watches, self._loop._scheduled)),
        }
        found = [f"{count} {what}" for what, count in left.items() if count]
        check(not found, f"left behind: {', '.join(found)}")


def _is_of_watches(timer: Any) -> bool:
    return not timer.cancelled() and isinstance(getattr(timer._callback, "__self__", None), Watches)
