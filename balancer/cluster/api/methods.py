"""The table of all methods with one request and one response, by their names in etcd's gRPC API.

Each protocol maps its paths to these names. The service `Balancer` is our own, and has only JSON paths.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final

import msgspec

from balancer.cluster import reports
from balancer.cluster.api import messages
from balancer.cluster.api.callers import Access
from balancer.cluster.api.messages import EmptyRequest, MemberListRequest
from balancer.cluster.api.service import CoordinationService
from balancer.cluster.api.user_calls import UserCalls
from balancer.cluster.peers.frames import ADDRESS_MAX
from balancer.cluster.store import requests, requests_of_users, responses, responses_of_users
from balancer.cluster.store.command import Caller, RegisterSessionResponse
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.requests import is_read_only

# The lock and election services keep these codes, because clients use them to decide whether to try again. All other
# codes become UNKNOWN, as in etcd. In etcd, these two services call the other services as clients, and pass on only the
# text of an error.
_KEPT: Final = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.RESOURCE_EXHAUSTED, Code.UNIMPLEMENTED)


class Method(msgspec.Struct, frozen=True):
    """`call` gets a request of the type `kind` and its caller, and returns an `answer_kind`."""

    kind: type[msgspec.Struct]
    call: Callable[[Any, Caller], Awaitable[msgspec.Struct]]
    answer_kind: type[msgspec.Struct]
    encoding: asyncio.Lock | None = None  # set if answers can be long; they are encoded under this lock
    access: Access = Access.USERS
    reads: bool = False  # it changes nothing
    numbered: bool = False  # with a ticket, the change is applied only once
    logged: bool = False  # it changes users, roles or members
    of_lock: bool = False  # it belongs to the lock or the election service

    def is_repeatable(self, asked: msgspec.Struct) -> bool:
        return self.reads or (isinstance(asked, requests.TxnRequest) and is_read_only(asked))

    def shown(self, error: CoordinationError) -> CoordinationError:
        """Return the error as the client gets it."""
        return CoordinationError(Code.UNKNOWN, error.message) if self.of_lock and error.code not in _KEPT else error


_read: Final = partial(Method, reads=True)
_change: Final = partial(Method, numbered=True)
_lock: Final = partial(Method, of_lock=True)
_administrative: Final = partial(Method, access=Access.ADMIN, logged=True)


def methods_of(service: CoordinationService) -> Mapping[str, Method]:
    return {
        **_key_methods(service),
        **_lease_methods(service),
        **_lock_methods(service),
        **_member_methods(service),
        **_maintenance_methods(service),
        **_user_methods(service.users),
    }


def _key_methods(service: CoordinationService) -> Mapping[str, Method]:
    async def open_session(request: EmptyRequest, caller: Caller) -> RegisterSessionResponse:
        return await service.open_session(caller)

    # Only one long answer is encoded at a time. There are two reasons: each encoding slows down the event loop, and the
    # memory budget cannot count an answer until it is fully encoded.
    one = asyncio.Lock()
    return {
        "Balancer/Session": Method(EmptyRequest, open_session, RegisterSessionResponse),
        "KV/Range": _read(requests.RangeRequest, service.range, responses.RangeResponse, one),
        "KV/Put": _change(requests.PutRequest, service.put, responses.PutResponse, one),
        "KV/DeleteRange": _change(
            requests.DeleteRangeRequest, service.delete_range, responses.DeleteRangeResponse, one
        ),
        "KV/Txn": _change(requests.TxnRequest, service.txn, responses.TxnResponse, one),
        "Balancer/Turn": _change(requests.TurnRequest, service.turn, responses.TurnResponse, one),
        "KV/Compact": _change(requests.CompactionRequest, service.compact, responses.CompactionResponse),
    }


def _lease_methods(service: CoordinationService) -> Mapping[str, Method]:
    async def all_leases(request: EmptyRequest, caller: Caller) -> responses.LeaseLeasesResponse:
        return await service.leases(caller)

    one = asyncio.Lock()
    return {
        "Lease/LeaseGrant": _change(requests.LeaseGrantRequest, service.lease_grant, responses.LeaseGrantResponse),
        "Lease/LeaseRevoke": _change(requests.LeaseRevokeRequest, service.lease_revoke, responses.LeaseRevokeResponse),
        "Lease/LeaseTimeToLive": _read(
            requests.LeaseTimeToLiveRequest, service.lease_time_to_live, responses.LeaseTimeToLiveResponse, one
        ),
        "Lease/LeaseLeases": _read(EmptyRequest, all_leases, responses.LeaseLeasesResponse, one),
    }


def _lock_methods(service: CoordinationService) -> Mapping[str, Method]:
    return {
        "Lock/Lock": _lock(requests.LockRequest, service.lock, responses.LockResponse),
        "Lock/Unlock": _lock(requests.UnlockRequest, service.unlock, responses.UnlockResponse),
        "Election/Campaign": _lock(requests.CampaignRequest, service.campaign, responses.CampaignResponse),
        "Election/Proclaim": _lock(requests.ProclaimRequest, service.proclaim, responses.ProclaimResponse),
        "Election/Leader": _lock(requests.LeaderRequest, service.leader, responses.LeaderResponse, reads=True),
        "Election/Resign": _lock(requests.ResignRequest, service.resign, responses.ResignResponse),
    }


def _member_methods(service: CoordinationService) -> Mapping[str, Method]:
    async def member_list(request: MemberListRequest, caller: Caller) -> responses.MemberListResponse:
        return await service.member_list(linearizable=request.linearizable)

    async def peer_states(request: EmptyRequest, caller: Caller) -> responses.PeerStatesResponse:
        return await service.peer_states()

    async def member_add(request: requests.MemberAddRequest, caller: Caller) -> responses.MemberAddResponse:
        # A follower sends the address to the leader in a frame, which has no space for a longer address.
        if any(len(url) > ADDRESS_MAX for url in request.peerURLs):
            raise CoordinationError(Code.INVALID_ARGUMENT, f"a peer URL may have {ADDRESS_MAX} characters")
        return await service.member_add(request, caller)

    change, members = requests.MemberChangeRequest, responses.MembersResponse
    return {
        "Balancer/Peers": _read(EmptyRequest, peer_states, responses.PeerStatesResponse),
        "Cluster/MemberList": _read(MemberListRequest, member_list, responses.MemberListResponse),
        "Cluster/MemberAdd": _administrative(requests.MemberAddRequest, member_add, responses.MemberAddResponse),
        "Cluster/MemberRemove": _administrative(change, service.member_remove, members),
        "Cluster/MemberPromote": _administrative(change, service.member_promote, members),
    }


def _maintenance_methods(service: CoordinationService) -> Mapping[str, Method]:
    async def status(request: EmptyRequest, caller: Caller) -> responses.StatusResponse:
        return await service.status()

    async def alarm(request: messages.AlarmRequest, caller: Caller) -> messages.AlarmResponse:
        """List the only alarm, NOSPACE. It follows the size of the store, so clients cannot raise or clear it."""
        if request.action is messages.AlarmAction.ACTIVATE:
            raise CoordinationError(Code.UNIMPLEMENTED, "clients cannot raise alarms in this cluster")
        header = service.header(service.machine.revision)
        wanted = request.action is messages.AlarmAction.GET and request.alarm is not messages.AlarmType.CORRUPT
        full = messages.AlarmMember(header.member_id, messages.AlarmType.NOSPACE)
        return messages.AlarmResponse(header, (full,) if wanted and service.machine.full else ())

    async def defragment(request: EmptyRequest, caller: Caller) -> messages.DefragmentResponse:
        """Nothing is left to do, because a compaction frees its space by itself."""
        return messages.DefragmentResponse(service.header(service.machine.revision))

    async def store_usage(request: EmptyRequest, caller: Caller) -> reports.StoreUsage:
        return await service.store_usage(caller)

    return {
        "Balancer/Store": _read(EmptyRequest, store_usage, reports.StoreUsage),
        "Balancer/TreeSessions": _read(
            reports.TreeSessionsRequest,
            service.tree_sessions,
            reports.TreeSessionsResponse,
            asyncio.Lock(),
            Access.ROOT,
        ),
        "Maintenance/Status": _read(EmptyRequest, status, responses.StatusResponse),
        "Maintenance/Alarm": _read(messages.AlarmRequest, alarm, messages.AlarmResponse),
        "Maintenance/Defragment": _read(EmptyRequest, defragment, messages.DefragmentResponse, access=Access.ROOT),
        "Maintenance/MoveLeader": _administrative(
            requests.MoveLeaderRequest, service.move_leader, responses.MoveLeaderResponse, access=Access.ROOT
        ),
    }


_USER_CHANGES: Final[Mapping[str, type[requests_of_users.UserChange]]] = {
    "AuthEnable": requests_of_users.AuthEnableRequest,
    "AuthDisable": requests_of_users.AuthDisableRequest,
    "UserDelete": requests_of_users.AuthUserDeleteRequest,
    "UserGrantRole": requests_of_users.AuthUserGrantRoleRequest,
    "UserRevokeRole": requests_of_users.AuthUserRevokeRoleRequest,
    "RoleAdd": requests_of_users.AuthRoleAddRequest,
    "RoleDelete": requests_of_users.AuthRoleDeleteRequest,
    "RoleGrantPermission": requests_of_users.AuthRoleGrantPermissionRequest,
    "RoleRevokePermission": requests_of_users.AuthRoleRevokePermissionRequest,
}


def _user_methods(users: UserCalls) -> Mapping[str, Method]:
    asks, answers, changed = requests_of_users, responses_of_users, responses_of_users.AuthChangeResponse
    methods = {
        "Authenticate": Method(
            asks.AuthenticateRequest, users.authenticate, answers.AuthenticateResponse, access=Access.ANYONE
        ),
        "AuthStatus": _read(asks.AuthStatusRequest, users.status, answers.AuthStatusResponse),
        "UserAdd": _administrative(asks.AuthUserAddRequest, users.add_user, changed),
        "UserChangePassword": _administrative(asks.AuthUserChangePasswordRequest, users.set_password, changed),
        "UserGet": _read(asks.AuthUserGetRequest, users.get_user, answers.AuthUserGetResponse),
        "UserList": _read(asks.AuthUserListRequest, users.list_users, answers.AuthUserListResponse),
        "RoleGet": _read(asks.AuthRoleGetRequest, users.get_role, answers.AuthRoleGetResponse),
        "RoleList": _read(asks.AuthRoleListRequest, users.list_roles, answers.AuthRoleListResponse),
        **{name: _administrative(kind, users.change, changed) for name, kind in _USER_CHANGES.items()},
    }
    return {f"Auth/{name}": method for name, method in methods.items()}
