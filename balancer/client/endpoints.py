"""Sends requests to the servers of a cluster. If a server does not answer, the next server is asked.

Invariant: if a server may have applied a request, the request is sent again only if a copy does no harm, however
late it arrives (`repeatable`). For any other change, the caller gets OutcomeUnknownError. etcd's own client follows the
same rule ("write at most once": learning/api_guarantees.md, client/v3/retry.go).
"""

import asyncio
import copy
import errno
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count
from random import Random

from balancer.backoff import exponential
from balancer.client.connect import OpenSocket
from balancer.client.errors import ClosedError, NotReachedError, OutcomeUnknownError, RefusedError
from balancer.client.hedge import HEDGE_AFTER, Hedge, Request
from balancer.client.http import Headers, Lines, Server
from balancer.client.json import ONLY_TLS, refusal
from balancer.client.login import Login, is_old, without_user
from balancer.client.tls import Tls
from balancer.cluster.store.errors import Code
from balancer.cluster.store.refusals import ALREADY_ANSWERED, ANSWER_TOO_LARGE, UNHEALTHY, UNKNOWN_SESSION
from balancer.transport.api.http_client import ExchangeError, HttpClientError

# Seconds to wait after a round in which no server answered. The wait doubles with each round, up to _BACKOFF_MAX.
_BACKOFF_FIRST = 0.02
_BACKOFF_MAX = 1.0
_ATTEMPT_LEAST = 0.25
# The time limit around a log-in is this many seconds longer than the timeout of its request. So the request times out
# first, with an error that explains the reason.
_SLACK = 0.3
_PATIENCE_LEAST = 0.25
_COPIES_MAX = 2  # of a hedged request; a cluster of five works while two members hang
_HEDGE_LOGIN_AFTER = 1.0  # seconds; the check of a password is slow on purpose

_TOKENS = 3
"""A call tries at most this many tokens.

A token can expire before it is used, but this is unlikely to happen twice in one call.
"""

LEARNED_MAX = 16
"""The maximum number of servers that the client learns from the cluster. A cluster usually has 3 to 7 members."""

LEARNER_REFUSES = "etcdserver: rpc not supported for learner"

# These error codes mean that a member cannot serve the request now. Another member may serve it. Even so, the first
# member may have applied the request.
_ELSEWHERE = frozenset({Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED})
# Refusals of a member that has no vote yet, does not support the call yet, or requires TLS. Such a member has not
# applied the request. We compare messages instead of codes, because the codes differ between versions of etcd.
_NOT_HERE = frozenset({LEARNER_REFUSES, "etcdserver: not capable", ONLY_TLS})
# Every other member would give these refusals, too. So the client does not ask another member.
_FINAL = frozenset(each.message for each in (UNKNOWN_SESSION, ALREADY_ANSWERED, ANSWER_TOO_LARGE, UNHEALTHY))

type FindToken = Callable[[Server, float], Awaitable[str | None]]
"""Returns the admin token for a member, or None, within the given seconds. Raises ExchangeError."""


class Endpoints:
    """The servers of one cluster. The server that answered last is asked first.

    `timeout` limits a whole call, in seconds. `login` and `tls` are for a cluster that requires them. If `connect` is
    given, it opens the connections, and `urls` are only names for messages. Raises NotReachedError if the list is empty
    or a URL is not valid.
    """

    def __init__(
        self,
        urls: Sequence[str],
        *,
        timeout: float,
        clock: Callable[[], float],
        rng: Random,
        login: Login | None = None,
        tls: Tls | None = None,
        connect: OpenSocket | None = None,
        admin_token: FindToken | None = None,
        advice: str = "",
    ) -> None:
        self._advice = advice  # for the case that no server listens
        self.timeout = timeout
        self.unanswered_changes = 0
        """Counts the attempts that a member may still apply later."""
        self._login = login
        self._admin_token = admin_token
        self._tls = tls
        self._clock = clock
        self._rng = rng
        try:
            self.servers = [self.server(url) if connect is None else Server(url, connect=connect) for url in urls]
        except HttpClientError as error:
            raise NotReachedError(str(error)) from None
        if not self.servers:
            raise NotReachedError("no endpoints; give at least one, as http://HOST:PORT")
        self._given = len(self.servers)
        self._retired: list[Server] = []  # removed servers that still have requests in progress
        self._current = 0
        self._latency = 0.0  # seconds that recent answers took: it rises at once, and halves with each quick answer
        self._closed = False
        self._serving = True  # whether the last request was answered by a member that can serve

    @property
    def patience(self) -> float:
        """Seconds to wait for cleanup when the client closes. At most 0.25 if the last request got no answer."""
        return self.timeout if self._serving else min(self.timeout, _PATIENCE_LEAST)

    @property
    def current(self) -> Server:
        servers = self.servers  # `learn` may shorten the list in another thread
        return servers[self._current % len(servers)]

    def server(self, url: str) -> Server:
        """Create a server for `url` without adding it to the list. Raises HttpClientError if the URL is not valid."""
        return Server(url.strip().rstrip("/"), self._tls)

    def avoid(self, server: Server) -> None:
        """If `server` is currently asked first, ask the next server first from now on."""
        if self.current is server:
            self._current = (self._current + 1) % len(self.servers)

    def learn(self, urls: Iterable[str]) -> None:
        """Use the servers at `urls` as the learned servers. They replace the servers that were learned earlier.

        Learned servers are asked after the servers that the user gave. At most LEARNED_MAX servers are learned. Unix
        sockets and invalid URLs are skipped. If all servers that the user gave have TLS, learned servers without TLS
        are skipped as well.
        """
        given = self.servers[: self._given]
        secure = all(server.url.startswith("https:") for server in given)
        known = {server.url: server for server in self.servers}
        learned: dict[str, Server] = {}
        for url in (each.strip().rstrip("/") for each in urls):
            if url.startswith("unix:") or url in learned or any(server.url == url for server in given):
                continue
            if secure and not url.startswith("https:"):
                continue
            if len(learned) < LEARNED_MAX:
                with suppress(HttpClientError):
                    learned[url] = known.get(url) or self.server(url)
        current = self.current
        self._retired = [server for server in self._retired if server.connections]
        for server in self.servers[self._given :]:
            if server.url not in learned:
                server.retire()
                self._retired.append(server)
        self.servers = [*given, *learned.values()]
        self._current = self.servers.index(current) if current in self.servers else 0

    async def ask(
        self,
        path: str,
        body: bytes,
        *,
        repeatable: bool,
        change: bool = False,
        timeout: float | None = None,
        hedged: bool = False,
        wait: float = 0.0,
    ) -> bytes:
        """Send a request and return the body of the answer.

        `repeatable` means that the request may be applied twice without harm. `change` means that it changes data.
        `hedged` is for small, repeatable requests that must not wait for a member that hangs. `wait` is the number of
        seconds for which the request lets a member keep its answer. They do not count as silence.

        Raises RefusedError, ClosedError, and NotReachedError if no server answered in time. Raises OutcomeUnknownError
        if `change` is set and a server may have applied the request.
        """
        seconds = self.timeout if timeout is None else timeout
        until = self._clock() + seconds
        doubtful = False
        token: str | None = None
        for left in reversed(range(_TOKENS)):
            token = await self._token(until, token)
            send = partial(
                self._ask, path, body, token, until, repeatable=repeatable, change=change, doubtful=doubtful, wait=wait
            )
            try:
                if hedged:
                    # If all members are slow, copies would only add to their load.
                    delay = max(HEDGE_AFTER, 3 * self._latency)
                    return await self._hedge(send, wait + min(delay, seconds / 4), change=change)
                return await send()
            except RefusedError as error:
                if not is_old(error) or self._login is None or not left:
                    raise without_user(error) from None
                doubtful = error.doubtful
        raise AssertionError

    async def ask_one(self, server: Server, path: str, body: bytes, *, timeout: float, tokens: int = _TOKENS) -> bytes:
        """Send a request to this server only, and return the body of the answer.

        `tokens` is the number of log-in tokens to try. Pass 1 if the server might belong to another cluster. Raises
        RefusedError, ExchangeError and NotReachedError.
        """
        until = self._clock() + timeout
        token: str | None = None
        for left in reversed(range(tokens)):
            try:
                token = await self._token((until + self._clock()) / 2, token)
            except NotReachedError:
                # Without a majority, the cluster gives no new token. But some calls need no token.
                token = ""
            share = max(until - self._clock(), _ATTEMPT_LEAST)
            headers = await self._authorization(server, token, share)
            answer = await server.exchange(path, body, timeout=share, headers=headers)
            if answer.status == 200:
                return answer.body
            error = refusal(answer.status, answer.body)
            if not is_old(error) or self._login is None or not left:
                raise without_user(error)
        raise AssertionError

    async def _token(self, until: float, old: str | None) -> str:
        """Return a token other than `old`, or "" if the client has no user."""
        if self._login is None:
            return ""

        def ask(path: str, body: bytes) -> Request:
            return self._hedge(partial(self._ask, path, body, "", until, repeatable=True), _HEDGE_LOGIN_AFTER)

        try:
            # Another call may already be logging in, with a longer timeout. This call waits for that log-in only until
            # its own timeout ends.
            async with asyncio.timeout(max(until - self._clock(), _ATTEMPT_LEAST) + _SLACK):
                return await self._login.token(ask, old)
        except TimeoutError:
            raise NotReachedError("the cluster was not reached: no answer to the log-in in time") from None

    async def _authorization(self, server: Server, token: str, timeout: float) -> Headers:
        if not token and self._admin_token is not None:
            token = await self._admin_token(server, timeout) or ""
        return (("authorization", token),) if token else ()

    async def _hedge(
        self, send: Callable[[], Request], delay: float, *, change: bool = False, copies: int = 0
    ) -> bytes:
        """Call `send`, and again for the next member after each `delay`. `copies` were sent before."""
        silent = self.current

        def send_copy() -> Request | None:
            others = sum(server.addresses for server in self.servers) - 1
            if copies >= min(others, _COPIES_MAX):
                return None
            self.unanswered_changes += change
            self.avoid(silent)
            if silent.addresses > 1:
                silent.avoid_last_address()
            return self._hedge(send, delay, change=change, copies=copies + 1)

        return await Hedge(send_copy).run(send(), delay)

    def _prefer(self, server: Server) -> None:
        """Ask `server` first from now on, because it has answered."""
        self._serving = True
        with suppress(ValueError):  # `learn` has removed it
            self._current = self.servers.index(server)

    async def _ask(
        self,
        path: str,
        body: bytes,
        token: str,
        until: float,
        *,
        repeatable: bool,
        change: bool = False,
        doubtful: bool = False,
        wait: float = 0.0,
    ) -> bytes:
        """Do the work of `ask` with this token. `doubtful` means that an earlier attempt may have been applied."""
        failures: dict[str, str] = {}
        began = self._clock()
        now = asyncio.get_running_loop().time
        for attempt in count(1):
            if self._closed and not doubtful:
                raise ClosedError
            if self._closed:
                break
            server = self.current
            try:
                share = self._share(until, repeatable=repeatable)
                headers = await self._authorization(server, token, share)
                sent_at = now()
                answer = await server.exchange(path, body, timeout=wait + share, headers=headers)
                if answer.status == 200:
                    self._latency = max(now() - sent_at - wait, self._latency / 2)
                    self._prefer(server)
                    return answer.body
                error = refusal(answer.status, answer.body)
                failures[server.url] = f"{server.url} answered: {error.message}"
                if change and error.code is Code.UNKNOWN and not is_old(error):
                    doubtful = True  # the member may have failed after it applied the change
                    self.unanswered_changes += 1
                    break
                if not _elsewhere(error):
                    self._prefer(server)
                    error.doubtful = doubtful
                    raise error
                doubtful = doubtful or error.message not in _NOT_HERE
            except ExchangeError as failure:
                failures[server.url] = failure.reason
                doubtful = doubtful or failure.sent
            self.unanswered_changes += change and doubtful
            self._serving = False
            self.avoid(server)
            if (doubtful and not repeatable) or not await self._wait(attempt, until):
                break
        summary = self._summary(failures, began)
        if change and doubtful:
            raise OutcomeUnknownError(f"the cluster may or may not have made this change: {summary}", summary)
        raise NotReachedError(f"the cluster was not reached: {summary}")

    @asynccontextmanager
    async def stream(self, path: str, body: bytes, headers: Headers = ()) -> AsyncIterator[tuple[Server, Lines]]:
        """Open a stream at the first server that accepts it. Raises the exceptions of `ask`.

        Inside the block, ExchangeError means that the stream broke.
        """
        began = self._clock()
        until = began + self.timeout
        failures: dict[str, str] = {}
        token = await self._token(until, None)
        tokens = 1
        for attempt in count(1):
            if self._closed:
                raise ClosedError
            server = self.current
            share = self._share(until, repeatable=True)
            try:
                authorization = await self._authorization(server, token, share)
                opened = server.stream(path, body, timeout=share, headers=headers + authorization)
                status, lines = await opened.__aenter__()
            except ExchangeError as failure:
                failures[server.url] = failure.reason
            else:
                try:
                    if status == 200:
                        yield server, lines
                        return
                    error = await _refusal(status, lines)
                finally:
                    await opened.__aexit__(None, None, None)
                if is_old(error) and self._login is not None and tokens < _TOKENS:
                    token, tokens = await self._token(until, token), tokens + 1
                    continue
                if not _elsewhere(error):
                    raise without_user(error)
                failures[server.url] = f"{server.url} answered: {error.message}"
            self.avoid(server)
            if not await self._wait(attempt, until):
                break
        raise NotReachedError(f"the cluster was not reached: {self._summary(failures, began)}")

    def _summary(self, failures: Mapping[str, str], began: float) -> str:
        """Return the last failure at each server, and how long the client tried in total."""
        summary = f"{'; '.join(failures.values())} (tried for {self._clock() - began:.2g} s)"
        is_refused = all(reason.endswith(os.strerror(errno.ECONNREFUSED)) for reason in failures.values())
        return f"{summary}; {self._advice}" if self._advice and is_refused else summary

    async def pause(self, attempt: int, most: float = _BACKOFF_MAX) -> None:
        """Wait if `attempt` was the last attempt of a round. In each round, every server is asked once.

        The wait gets longer with each round, but it takes at most `most` seconds.
        """
        rounds, more = divmod(attempt, len(self.servers))
        if not more:
            wait = self._rng.uniform(0.5, 1) * exponential(_BACKOFF_FIRST, _BACKOFF_MAX, rounds)
            await asyncio.sleep(max(0.0, min(wait, most)))

    def close(self) -> None:
        self._closed = True
        for server in (*self.servers, *self._retired):
            server.close()

    def reopened(self) -> Endpoints:
        """Return an open copy with connections of its own, for a release that follows `close`."""
        other = copy.copy(self)
        other.servers = [copy.copy(server) for server in self.servers]
        other._retired = []
        other._closed = False
        return other

    def _share(self, until: float, *, repeatable: bool) -> float:
        """Return the seconds for one attempt: the remaining time, or half of that time if another attempt is
        possible.
        """
        left = until - self._clock()
        others = len(self.servers) > 1 or self.current.addresses > 1
        return max(left / 2 if repeatable and others else left, _ATTEMPT_LEAST)

    async def _wait(self, attempt: int, until: float) -> bool:
        """Wait for the next attempt. Returns False if there is no time left for it."""
        await self.pause(attempt, until - self._clock())
        return self._clock() < until


def _elsewhere(error: RefusedError) -> bool:
    """Whether another member may accept a request that one member refused with `error`."""
    return error.message in _NOT_HERE or (error.code in _ELSEWHERE and error.message not in _FINAL)


async def _refusal(status: int, lines: Lines) -> RefusedError:
    try:
        return refusal(status, await lines.next() or b"")
    except ExchangeError:
        return refusal(status, b"")
