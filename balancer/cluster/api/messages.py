"""The messages of etcd's API that the store does not know, and the limits for all requests."""

import enum
from typing import Final

import msgspec

from balancer.cluster.store.requests import WatchCreateRequest
from balancer.cluster.store.responses import ResponseHeader

API_VERSION: Final = "3.5.13"
"""The version of etcd that a member reports. Kubernetes sends progress requests only from this version on."""

TOO_LARGE: Final = "etcdserver: request is too large"

VALUES_MAX: Final = 32_768
"""The highest number of values in a request. No valid request needs more.

Decoding millions of values would block the member for longer than an election timeout.
"""

STREAMED_MAX: Final = 64 * 1024  # bytes of one request in a stream


class EmptyRequest(msgspec.Struct, frozen=True):
    pass


class MemberListRequest(msgspec.Struct, frozen=True):
    linearizable: bool = False


class WatchCancelRequest(msgspec.Struct, frozen=True):
    watch_id: int = 0


class WatchProgressRequest(msgspec.Struct, frozen=True):
    pass


class WatchRequest(msgspec.Struct, frozen=True):
    """A request on a watch stream, with one of these fields. A request without any of them gets no answer."""

    create_request: WatchCreateRequest | None = None
    cancel_request: WatchCancelRequest | None = None
    progress_request: WatchProgressRequest | None = None


class LeaseKeepAliveRequest(msgspec.Struct, frozen=True):
    ID: int = 0


class AlarmAction(enum.IntEnum):
    GET = 0
    ACTIVATE = 1
    DEACTIVATE = 2


class AlarmType(enum.IntEnum):
    NONE = 0
    NOSPACE = 1
    CORRUPT = 2


class AlarmRequest(msgspec.Struct, frozen=True):
    action: AlarmAction = AlarmAction.GET
    memberID: int = 0
    alarm: AlarmType = AlarmType.NONE


class AlarmMember(msgspec.Struct, frozen=True):
    memberID: int = 0
    alarm: AlarmType = AlarmType.NONE


class AlarmResponse(msgspec.Struct, frozen=True):
    header: ResponseHeader = ResponseHeader()
    alarms: tuple[AlarmMember, ...] = ()


class DefragmentResponse(msgspec.Struct, frozen=True):
    header: ResponseHeader = ResponseHeader()
