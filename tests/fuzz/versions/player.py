"""Plays a session against one daemon, in lockstep.

One client or backend writes one piece. The next one acts only when the daemon is idle and all its output was read. A
seed chooses who is next. So the daemon gets the same bytes in the same reads each time, however busy the machine is.
"""

import re
import socket
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random

from balancer.cache.store.open_store import TICK
from tests.fuzz.drafts import one
from tests.fuzz.versions.backends import BackendConnection, Visit
from tests.fuzz.versions.clients import Call, Client, Http1Client, Http2Client
from tests.fuzz.versions.idleness import Idleness
from tests.fuzz.versions.replies import make_reply, make_stream
from tests.fuzz.versions.requests import Request, Session
from tests.fuzz.versions.site import POOLS
from tests.fuzz.versions.transcript import ComparisonError, Transcript
from tests.fuzz.versions.wire import PATIENCE, Network, shrink_buffers

STALLED = 0.9  # seconds for a session; the shortest timers of the daemon, such as that for `Expect`, take one second
RECOVERY = 5  # answers after which one failure has faded enough
TOGETHER = 0.03  # seconds in which the daemon counts lost connections as one event

_cookie = re.compile(rb"\nset-cookie: (balancer-[^;]*)", re.IGNORECASE).search
_client_port = re.compile(rb"(?<=REMOTE_PORT=)[0-9]+|(?<= )[0-9]+(?= [0-9]+\r\n)")


class Player:
    """Plays one session. `dropped_at` has the time at which each backend last dropped a reused connection."""

    def __init__(
        self, network: Network, idleness: Idleness, address: tuple[str, int], seed: str, dropped_at: dict[str, float]
    ) -> None:
        self._network = network
        self._idleness = idleness
        self._address = address
        self._seed = seed
        self._dropped_at = dropped_at
        self._clients: dict[int, Client] = {}
        self._ports: set[bytes] = set()  # of the clients
        self._connections: list[BackendConnection] = []
        self._calls: dict[int, Call] = {}
        self._visits: dict[int, list[Visit]] = {}
        self._counts: Counter[str] = Counter()
        self._cookie = b"none=1"
        self._loop_alone = True

    def accept(self, name: str, sock: socket.socket) -> None:
        """Take a new connection of the daemon to the backend `name`."""
        number = sum(each.name == name for each in self._connections)
        self._connections.append(BackendConnection(self._network, sock, name, number, self._arrived))
        self._connections.sort(key=lambda each: (each.name, each.number))

    def play(self, session: Session) -> Transcript:
        """Raises ComparisonError if a request gets no end."""
        began = time.monotonic()
        try:
            for requests in session.rounds:
                self._loop_alone = all(request.needs_only_the_loop for request in requests)
                self._play_round([self._begin(at, request) for at, request in enumerate(requests)])
                if requests[0].is_hedged:
                    self._recover(requests[0])
            for client in self._clients.values():
                client.wire.close(reset=True)
            self._settle()
            seen = self._seen()
        finally:
            # After a reset, unlike a FIN, the daemon learns nothing about the backend that would change later sessions.
            for peer in (*self._clients.values(), *self._connections):
                peer.wire.close(reset=True)
        self._settle()
        exact_sizes = {str(case) for case, call in self._calls.items() if call.has_exact_sizes}
        return Transcript(seen, self._counts, time.monotonic() - began > STALLED, exact_sizes)

    def _recover(self, hedged: Request) -> None:
        """Let backends that have failed answer a few requests. A failing backend would get no copy for some seconds."""
        for failed in sorted(
            visit.backend for visit in self._visits.get(hedged.case, ()) if visit.reply.may_be_failure
        ):
            route, answers, key = f"recovery_{failed.partition('/')[0]}", 0, 0
            while answers < RECOVERY:
                case = 100 + len(self._calls)
                lines = [b"Host: a.example", b"X-Case: %d" % case, b"X-Key: %d" % key]
                request = Request(case, route, b"GET", f"/{route}".encode(), b"HTTP/1.1", 0, lines)
                self._play_round([self._begin(-1, request)])
                if self._visits[case][0].backend == failed:
                    answers += 1
                else:
                    key += 1

    def _begin(self, at: int, request: Request) -> Call:
        kind = Http2Client if request.version == b"HTTP/2" else Http1Client
        at = 0 if kind is Http2Client else at
        client = self._clients.get(at)
        is_new = client is None or not client.is_usable
        if client is None or is_new:
            if client is not None:
                client.wire.close(reset=True)
                self._settle()
            sock = socket.socket()
            if request.is_slow:
                shrink_buffers(sock)
            sock.connect(self._address)
            self._ports.add(b"%d" % sock.getsockname()[1])
            client = self._clients[at] = kind(self._network, sock)
        self._calls[request.case] = call = Call(request, client, self._cookie)
        client.begin(call)
        self._counts.update(request.labels)
        if is_new:
            self._settle()
        return call

    def _play_round(self, calls: list[Call]) -> None:
        rng, steps = Random(f"{self._seed} {calls[0].request.case}"), 0
        if calls[0].request.is_slow and calls[0].request.body is None:
            calls[0].client.wire.pause()
        while True:
            invalidating = [call for call in calls if call.request.may_invalidate and not call.has_final_head]
            actions = self._actions(calls, steps)
            if actions:
                one(rng, actions)()
                steps += 1
            elif paused := [peer.wire for peer in (calls[0].client, *self._connections) if peer.wire.is_paused]:
                paused[0].resume()
            elif all(call.response.ending for call in calls) and not self._awaits_copy(calls[0]):
                break
            elif not self._network.read(PATIENCE):
                raise ComparisonError(self._describe_hang(calls))
            self._settle()
            if any(call.has_final_head for call in invalidating):
                self._await_cache_tick(calls)
        for call in calls:
            if found := _cookie(call.response.head):
                self._cookie = found[1]

    def _await_cache_tick(self, calls: list[Call]) -> None:
        """If a request or its background refresh waits for an invalidated fill, the next tick lets it go on."""
        if any(call.sent and not call.request.may_invalidate for call in calls):
            time.sleep(1.5 * TICK)
            self._settle()
            self._counts["cache: invalidation beside a read"] += 1

    def _describe_hang(self, calls: list[Call]) -> str:
        names = tuple(f"request {call.request.case:2} " for call in calls)
        seen = [f"{place}: {text!r}" for place, text in self._seen().items() if place.startswith(names)]
        return "\n".join((f"nothing happened for {PATIENCE:g} s, although a request was open", *seen))

    def _actions(self, calls: list[Call], steps: int) -> list[Callable[[], None]]:
        running = [call for call in calls if not call.response.ending]
        for call in running:
            if call.sent and 0 <= call.request.leaves_after <= steps:
                return [partial(self._leave, call)]
        if self._awaits_copy(calls[0]):
            return []
        senders = [call for call in running if call.unsent and call.client.can_send(call)]
        actions = [partial(self._send, call) for call in senders if not call.waits]
        actions += [partial(self._answer, each) for each in self._connections if each.can_act]
        return actions or [partial(self._send, call) for call in senders]

    def _awaits_copy(self, call: Call) -> bool:
        """In a pool with hedges, no backend answers before the copy has arrived."""
        return call.request.is_hedged and len(self._visits.get(call.request.case, ())) == 1

    def _send(self, call: Call) -> None:
        call.client.send(call)
        call.sent += 1

    def _leave(self, call: Call) -> None:
        call.client.leave(call)
        call.response.ending = b"the client left"
        self._counts["request: the client leaves"] += 1

    def _answer(self, connection: BackendConnection) -> None:
        if not connection.drops_reused:
            connection.act()
            return
        time.sleep(max(self._dropped_at.get(connection.name, 0) + TOGETHER - time.monotonic(), 0))
        connection.act()
        self._settle()
        self._dropped_at[connection.name] = time.monotonic()
        self._counts["backend: drops a reused connection"] += 1

    def _settle(self) -> None:
        self._idleness.wait(loop_alone=self._loop_alone)
        while self._network.read():
            self._idleness.wait(loop_alone=self._loop_alone)

    def _arrived(self, visit: Visit) -> None:
        visits = self._visits.setdefault(visit.case, [])
        rng = Random(f"{self._seed} {visit.case} {visit.backend} {sum(v.backend == visit.backend for v in visits)}")
        visits.append(visit)
        pool = visit.backend.partition("/")[0]
        if pool.startswith("slow") and self._calls[visit.case].request.body:
            next(each for each in self._connections if each.visit is visit).wire.pause()
        if pool.startswith("tcp"):
            visit.reply = make_stream(rng)
        else:
            head = visit.request.head
            head = head.partition(b"\r\n")[2] if head.startswith(b"PROXY ") else head
            visit.reply = make_reply(
                rng, self._calls[visit.case].request, pool, head, fastcgi="fastcgi" in POOLS[pool][1]
            )
        self._counts.update(visit.reply.labels)
        self._counts["backend: " + ("new" if visit.place.endswith(b" 0\r\n") else "reused") + " connection"] += 1

    def _seen(self) -> dict[str, bytes]:
        seen = {}
        for case, call in self._calls.items():
            name = f"request {case:2} ({call.request.route})"
            seen[f"{name}, client"] = call.response.text()
            visits = sorted(self._visits.get(case, ()), key=lambda visit: visit.backend)
            for number, visit in enumerate(visits):
                text = _client_port.sub(lambda port: b"-" if port[0] in self._ports else port[0], visit.request.text())
                seen[f"{name}, visit {number} at {visit.backend}"] = visit.place + text
            self._count_paths(call, visits)
        for each in self._connections:
            if each.wire.data or not each.visits:
                seen[f"connection {each.number} to {each.name}, no request"] = bytes(each.wire.data)
        return seen

    def _count_paths(self, call: Call, visits: list[Visit]) -> None:
        route, response, counts = call.request.route, call.response, self._counts
        pools = {visit.backend.partition("/")[0] for visit in visits}
        if "_to_" in route and route.partition("_to_")[2] in pools:
            counts[f"fallback: {route.removeprefix('fallback_')}"] += 1
        if route == "sticky" and b"Cookie: " + self._cookie in call.lines and self._cookie != b"none=1":
            counts["request: sticky cookie"] += 1
        if b"ncoding: gzip" in response.head or b"ncoding: br" in response.head or b"ncoding: zstd" in response.head:
            counts["response: compressed"] += 1
        status = response.head.removesuffix(b"\r\n\r\n").rpartition(b"\r\n\r\n")[2][9:12]
        if route == "hedged" and status in (b"401", b"403", b"404") and any(v.reply.may_be_failure for v in visits):
            counts["hedge: a 4xx beside a failure"] += 1
        if route == "pages" and b"<html" in response.body:
            counts["response: error page"] += 1
        if route.startswith("files_php") and visits:
            counts["FastCGI: script of a files route"] += 1
        if route.startswith("cached") and call.request.method == b"HEAD":
            counts["cache: HEAD"] += 1
        if b"; detail=error" in response.head:
            counts["cache: stale after an error"] += 1
        if status == b"206":
            counts[f"response: range of {route.partition('_')[0]}"] += route.startswith(("files", "cached", "internal"))
