"""The members of a cluster: their list, their state, and changes of the membership.

Paths and messages are those of etcd. If a server answers 404, the call raises UnsupportedError.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import Any, NamedTuple

import msgspec

from balancer.client.calls import Calls, Done
from balancer.client.endpoints import LEARNED_MAX
from balancer.client.errors import NotReachedError, RefusedError, UnsupportedError
from balancer.client.etcd_versions import Outdated, Program, outdated
from balancer.client.http import Server
from balancer.client.json import decoded
from balancer.cluster.reports import StoreUsage, TreeSessionsRequest, TreeSessionsResponse
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.requests import EMPTY_WRITE
from balancer.cluster.store.responses import (
    Member,
    MemberListResponse,
    PeerState,
    PeerStatesResponse,
    ResponseHeader,
    StatusResponse,
)
from balancer.transport.api.http_client import ExchangeError, HttpClientError

_STATUS = "/v3/maintenance/status"
_STORE = "/v3/balancer/store"
_CHECK_SECONDS = 1.0
_SURVEY_SECONDS = 60.0  # a member waits for silent members, and then reads all nodes


class _MemberListRequest(msgspec.Struct, frozen=True):
    linearizable: bool = False


class MemberAddResponse(msgspec.Struct, frozen=True):
    """The new member, and the list of all members."""

    header: ResponseHeader = ResponseHeader()
    member: Member = Member()
    members: tuple[Member, ...] = ()


class MembersResponse(msgspec.Struct, frozen=True):
    """The members after a change."""

    header: ResponseHeader = ResponseHeader()
    members: tuple[Member, ...] = ()


class ServerStatus(NamedTuple):
    """The answer of one server about its own state: a status or an error."""

    url: str
    status: StatusResponse | None
    error: CoordinationError | None


class Members:
    """The calls of a client about members of the cluster.

    Changes raise RefusedError, NotReachedError, OutcomeUnknownError and UnsupportedError.
    """

    _calls: Calls

    async def members(self, *, linearizable: bool = False) -> tuple[Member, ...]:
        """Return all voters and learners. Raises NotReachedError and RefusedError.

        By default, one member answers from its own state, which may be old. `linearizable` needs a majority.
        """
        request = _MemberListRequest(linearizable)
        return (await self._calls.read("/v3/cluster/member/list", request, MemberListResponse)).members

    async def sync(self) -> None:
        """Learn more servers of the cluster: the client addresses that its voters publish.

        A server is used only if it answers within a second, and belongs to the same cluster. This check is needed
        because an etcd often publishes `localhost`, where another cluster may listen. The client asks learned servers
        only after the servers that the user gave. At most LEARNED_MAX servers are learned. They replace the servers
        that the previous call learned. Raises NotReachedError and RefusedError.
        """
        answer = await self._calls.read("/v3/cluster/member/list", None, MemberListResponse)
        voters = [member for member in answer.members if not member.isLearner]
        urls = [*dict.fromkeys(url for member in voters for url in member.clientURLs)][:LEARNED_MAX]
        ours = await asyncio.gather(*(self._belongs(url, answer.header.cluster_id) for url in urls))
        self._calls.endpoints.learn(url for url, is_ours in zip(urls, ours, strict=True) if is_ours)

    async def status(self) -> list[ServerStatus]:
        """Ask each server for its own state, and return the answers in the order of the servers. Never raises."""
        return await asyncio.gather(*(self._status(server) for server in self._calls.endpoints.servers))

    async def status_at(self, urls: Iterable[str]) -> list[ServerStatus]:
        """Ask the servers at `urls` for their state. Never raises. `members` returns such URLs as client addresses."""
        return await asyncio.gather(*(self._status_at(url) for url in urls))

    async def peer_states(self) -> tuple[PeerState, ...]:
        """Let a member of the embedded cluster ask the other members for their state. Other servers return nothing.

        Raises NotReachedError and RefusedError.
        """
        return (await self.survey()).peers

    async def survey(self) -> PeerStatesResponse:
        """Like `peer_states`, but with the state of the member that answers."""
        try:
            return await self._calls.read("/v3/balancer/peers", None, PeerStatesResponse)
        except RefusedError as error:
            if error.code is not Code.UNIMPLEMENTED:
                raise
            return PeerStatesResponse()

    async def store_usage(self) -> StoreUsage:
        """Return what fills the embedded store. Raises NotReachedError, RefusedError and UnsupportedError."""
        return await self._report(_STORE, None, StoreUsage)

    async def store_usage_at(self, url: str) -> StoreUsage | None:
        """Ask only the server at `url`. Never raises."""
        endpoints = self._calls.endpoints
        try:
            with closing(endpoints.server(url)) as server:
                answer = await endpoints.ask_one(server, _STORE, b"{}", timeout=endpoints.timeout, tokens=1)
            return decoded(answer, StoreUsage)
        except HttpClientError, ExchangeError, CoordinationError:
            return None

    async def zookeeper_sessions(self, path: str = "") -> TreeSessionsResponse:
        """Return all sessions, or those with ephemeral nodes at or below `path`. Raises as `store_usage` does."""
        await self.members(linearizable=True)  # finds a working server, or fails within the usual timeout
        request, timeout = TreeSessionsRequest(path), self._calls.endpoints.timeout + _SURVEY_SECONDS
        return await self._report("/v3/balancer/zookeeper/sessions", request, TreeSessionsResponse, timeout)

    async def _report[T](
        self, path: str, request: msgspec.Struct | None, answer: type[T], timeout: float | None = None
    ) -> T:
        try:
            return await self._calls.read(path, request, answer, timeout=timeout)
        except RefusedError as error:
            if error.code is not Code.UNIMPLEMENTED:
                raise
            raise UnsupportedError(
                "this server does not report ZooKeeper sessions and nodes. An etcd has none"
            ) from None

    async def try_write(self) -> None:
        """Make a write that changes neither a key nor the revision. Raises CoordinationError if it fails."""
        await self._calls.repeat("/v3/kv/txn", EMPTY_WRITE, Done)

    async def outdated(self, urls: Iterable[str] | None = None) -> dict[str, Outdated]:
        """Find the servers whose etcd version has a bug that lets two clients hold the same lock. Never raises.

        Returns the version of each such server by its URL. Without `urls`, the servers of this client are asked.
        Servers that do not answer are left out.
        """
        programs = await self.programs(urls)
        return {url: flaw for url, program in programs.items() if (flaw := outdated(program)) is not None}

    async def programs(self, urls: Iterable[str] | None = None) -> dict[str, Program]:
        """Return the versions of the programs that run at `urls`, by URL. Without `urls`, the servers of this client
        are asked. Servers that do not answer are left out. Never raises.
        """
        endpoints = self._calls.endpoints
        known = {server.url: server for server in endpoints.servers}

        async def asked(url: str) -> Program | None:
            if url in known:
                return await self._program(known[url])
            try:
                server = endpoints.server(url)
            except HttpClientError:
                return None
            with closing(server):
                return await self._program(server)

        places = [*known] if urls is None else [*urls]
        found = await asyncio.gather(*(asked(url) for url in places))
        return {url: program for url, program in zip(places, found, strict=True) if program is not None}

    async def add_member(self, peer_urls: Sequence[str], *, learner: bool) -> MemberAddResponse:
        """Add a member, which can then be started. A learner receives the log but has no vote."""
        body: dict[str, Any] = {"peerURLs": list(peer_urls)} | ({"isLearner": True} if learner else {})
        return await self._calls.administer("/v3/cluster/member/add", body, MemberAddResponse)

    async def remove_member(self, member: int) -> MembersResponse:
        """Remove a member. It can never return."""
        return await self._calls.administer("/v3/cluster/member/remove", {"ID": member}, MembersResponse)

    async def promote_member(self, member: int) -> MembersResponse:
        """Give a learner a vote. The cluster refuses this while the learner lags behind."""
        return await self._calls.administer("/v3/cluster/member/promote", {"ID": member}, MembersResponse)

    async def transfer_leadership(self, member: int) -> None:
        """Make a voter the leader. In an etcd, only the leader accepts this call, so each server is tried."""
        endpoints = self._calls.endpoints
        for left in reversed(range(len(endpoints.servers))):
            try:
                await self._calls.administer("/v3/maintenance/transfer-leadership", {"targetID": member}, Done)
            except RefusedError as error:
                if "not leader" not in error.message or not left:
                    raise
                endpoints.avoid(endpoints.current)
            else:
                return

    async def _belongs(self, url: str, cluster: int) -> bool:
        """Whether a member of this cluster answers at `url`.

        A server that this client already uses is accepted without a request, because it may be down only for a while.
        """
        if any(server.url == url for server in self._calls.endpoints.servers):
            return True
        status = (await self._status_at(url, timeout=_CHECK_SECONDS)).status
        return status is not None and status.header.cluster_id == cluster

    async def _program(self, server: Server) -> Program | None:
        try:
            answer = await server.exchange("/version", b"", timeout=self._calls.endpoints.timeout, method="GET")
            return decoded(answer.body, Program) if answer.status == 200 else None
        except ExchangeError, RefusedError:
            return None

    async def _status_at(self, url: str, *, timeout: float | None = None) -> ServerStatus:
        try:
            server = self._calls.endpoints.server(url)
        except HttpClientError as error:
            return ServerStatus(url, None, NotReachedError(str(error)))
        with closing(server):
            return await self._status(server, timeout=timeout)

    async def _status(self, server: Server, *, timeout: float | None = None) -> ServerStatus:
        endpoints = self._calls.endpoints
        patience = endpoints.timeout if timeout is None else timeout
        try:
            answer = await endpoints.ask_one(server, _STATUS, b"{}", timeout=patience, tokens=1)
            return ServerStatus(server.url, decoded(answer, StatusResponse), None)
        except ExchangeError as error:
            return ServerStatus(server.url, None, NotReachedError(str(error)))
        except CoordinationError as error:
            return ServerStatus(server.url, None, error)
