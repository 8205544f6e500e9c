"""Maps paths to the methods of the JSON API that have one request message and one response message."""

import asyncio
from collections.abc import Mapping

import msgspec

from balancer.cluster.api.json.callers import Access
from balancer.cluster.api.json.methods import Methods, Route
from balancer.cluster.api.service import CoordinationService
from balancer.cluster.api.user_calls import UserCalls
from balancer.cluster.peers.frames import ADDRESS_MAX
from balancer.cluster.store import requests, requests_of_users, responses, responses_of_users
from balancer.cluster.store.command import Caller, RegisterSessionResponse
from balancer.cluster.store.errors import Code, CoordinationError


class MemberListRequest(msgspec.Struct, frozen=True):
    linearizable: bool = False


class EmptyRequest(msgspec.Struct, frozen=True):
    pass


def key_routes(methods: Methods, service: CoordinationService) -> Mapping[str, Route]:
    async def open_session(request: EmptyRequest, caller: Caller) -> RegisterSessionResponse:
        return await service.open_session(caller)

    # Only one long answer is encoded at a time. There are two reasons: each encoding slows down the event loop, and the
    # memory budget cannot count an answer until it is fully encoded.
    one = asyncio.Lock()
    return {
        "/v3/balancer/session": methods.unary(EmptyRequest, open_session, RegisterSessionResponse),
        "/v3/kv/range": methods.read(requests.RangeRequest, service.range, responses.RangeResponse, one),
        "/v3/kv/put": methods.change(requests.PutRequest, service.put, responses.PutResponse, one),
        "/v3/kv/deleterange": methods.change(
            requests.DeleteRangeRequest, service.delete_range, responses.DeleteRangeResponse, one
        ),
        "/v3/kv/txn": methods.change(requests.TxnRequest, service.txn, responses.TxnResponse, one),
        "/v3/kv/compaction": methods.change(requests.CompactionRequest, service.compact, responses.CompactionResponse),
    }


def lease_routes(methods: Methods, service: CoordinationService) -> Mapping[str, Route]:
    async def all_leases(request: EmptyRequest, caller: Caller) -> responses.LeaseLeasesResponse:
        return await service.leases(caller)

    revoke = methods.change(requests.LeaseRevokeRequest, service.lease_revoke, responses.LeaseRevokeResponse)
    time_to_live = methods.read(
        requests.LeaseTimeToLiveRequest, service.lease_time_to_live, responses.LeaseTimeToLiveResponse
    )
    leases = methods.read(EmptyRequest, all_leases, responses.LeaseLeasesResponse, asyncio.Lock())
    return {
        "/v3/lease/grant": methods.change(
            requests.LeaseGrantRequest, service.lease_grant, responses.LeaseGrantResponse
        ),
        "/v3/lease/revoke": revoke,
        "/v3/kv/lease/revoke": revoke,
        "/v3/lease/timetolive": time_to_live,
        "/v3/kv/lease/timetolive": time_to_live,
        "/v3/lease/leases": leases,
        "/v3/kv/lease/leases": leases,
    }


def lock_routes(methods: Methods, service: CoordinationService) -> Mapping[str, Route]:
    """Return the routes for locks and elections, except for the stream `observe`."""
    return {
        "/v3/lock/lock": methods.lock(requests.LockRequest, service.lock, responses.LockResponse),
        "/v3/lock/unlock": methods.lock(requests.UnlockRequest, service.unlock, responses.UnlockResponse),
        "/v3/election/campaign": methods.lock(requests.CampaignRequest, service.campaign, responses.CampaignResponse),
        "/v3/election/proclaim": methods.lock(requests.ProclaimRequest, service.proclaim, responses.ProclaimResponse),
        "/v3/election/leader": methods.lock(
            requests.LeaderRequest, service.leader, responses.LeaderResponse, repeatable=True
        ),
        "/v3/election/resign": methods.lock(requests.ResignRequest, service.resign, responses.ResignResponse),
    }


def member_routes(methods: Methods, service: CoordinationService) -> Mapping[str, Route]:
    async def status(request: EmptyRequest, caller: Caller) -> responses.StatusResponse:
        return await service.status()

    async def member_list(request: MemberListRequest, caller: Caller) -> responses.MemberListResponse:
        return await service.member_list(linearizable=request.linearizable)

    async def peer_states(request: EmptyRequest, caller: Caller) -> responses.PeerStatesResponse:
        return await service.peer_states()

    async def member_add(request: requests.MemberAddRequest, caller: Caller) -> responses.MemberAddResponse:
        # A follower sends the address to the leader in a frame, which has no space for a longer address.
        if any(len(url) > ADDRESS_MAX for url in request.peerURLs):
            raise CoordinationError(Code.INVALID_ARGUMENT, f"a peer URL may have {ADDRESS_MAX} characters")
        return await service.member_add(request, caller)

    return {
        "/v3/maintenance/status": methods.read(EmptyRequest, status, responses.StatusResponse),
        "/v3/cluster/member/list": methods.read(MemberListRequest, member_list, responses.MemberListResponse),
        "/v3/balancer/peers": methods.read(EmptyRequest, peer_states, responses.PeerStatesResponse),
        "/v3/cluster/member/add": methods.administrative(
            requests.MemberAddRequest, member_add, responses.MemberAddResponse
        ),
        "/v3/cluster/member/remove": methods.administrative(
            requests.MemberChangeRequest, service.member_remove, responses.MembersResponse
        ),
        "/v3/cluster/member/promote": methods.administrative(
            requests.MemberChangeRequest, service.member_promote, responses.MembersResponse
        ),
        "/v3/maintenance/transfer-leadership": methods.administrative(
            requests.MoveLeaderRequest, service.move_leader, responses.MoveLeaderResponse
        ),
    }


_USER_CHANGES: Mapping[str, type[requests_of_users.UserChange]] = {
    "enable": requests_of_users.AuthEnableRequest,
    "disable": requests_of_users.AuthDisableRequest,
    "user/delete": requests_of_users.AuthUserDeleteRequest,
    "user/grant": requests_of_users.AuthUserGrantRoleRequest,
    "user/revoke": requests_of_users.AuthUserRevokeRoleRequest,
    "role/add": requests_of_users.AuthRoleAddRequest,
    "role/delete": requests_of_users.AuthRoleDeleteRequest,
    "role/grant": requests_of_users.AuthRoleGrantPermissionRequest,
    "role/revoke": requests_of_users.AuthRoleRevokePermissionRequest,
}


def user_routes(methods: Methods, users: UserCalls) -> Mapping[str, Route]:
    changed = responses_of_users.AuthChangeResponse
    routes = {
        "authenticate": methods.unary(
            requests_of_users.AuthenticateRequest,
            users.authenticate,
            responses_of_users.AuthenticateResponse,
            Access.ANYONE,
        ),
        "status": methods.read(
            requests_of_users.AuthStatusRequest, users.status, responses_of_users.AuthStatusResponse
        ),
        "user/add": methods.administrative(requests_of_users.AuthUserAddRequest, users.add_user, changed),
        "user/changepw": methods.administrative(
            requests_of_users.AuthUserChangePasswordRequest, users.set_password, changed
        ),
        "user/get": methods.read(
            requests_of_users.AuthUserGetRequest, users.get_user, responses_of_users.AuthUserGetResponse
        ),
        "user/list": methods.read(
            requests_of_users.AuthUserListRequest, users.list_users, responses_of_users.AuthUserListResponse
        ),
        "role/get": methods.read(
            requests_of_users.AuthRoleGetRequest, users.get_role, responses_of_users.AuthRoleGetResponse
        ),
        "role/list": methods.read(
            requests_of_users.AuthRoleListRequest, users.list_roles, responses_of_users.AuthRoleListResponse
        ),
        **{name: methods.administrative(kind, users.change, changed) for name, kind in _USER_CHANGES.items()},
    }
    return {f"/v3/auth/{name}": route for name, route in routes.items()}
