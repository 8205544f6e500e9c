"""The streams of the gRPC API: watch, keepalive and observe.

A stream takes its next response from the service only when the client has read enough of the earlier ones. So the store
keeps what a slow client has not got yet.
"""

import asyncio
from contextlib import aclosing
from typing import Final

import msgspec

from balancer.cluster.api.callers import REFUSALS, REFUSED_WITHIN, Access
from balancer.cluster.api.dispatcher import Dispatcher
from balancer.cluster.api.grpc.call import Call
from balancer.cluster.api.grpc.codec import Codec
from balancer.cluster.api.long_answers import size_at_most
from balancer.cluster.api.messages import STREAMED_MAX, LeaseKeepAliveRequest, WatchRequest
from balancer.cluster.api.service import WATCH_DENIED, Watches
from balancer.cluster.store.command import ANYONE, Caller
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.refusals import INVALID_TOKEN, PERMISSION_DENIED
from balancer.cluster.store.requests import LeaderRequest, WatchCreateRequest
from balancer.cluster.store.responses import LeaderResponse, LeaseKeepAliveResponse, WatchPart, WatchResponse
from balancer.cluster.store.watches import NO_WATCHER

KINDS: Final = (
    WatchRequest,
    WatchResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaderRequest,
    LeaderResponse,
)

TOKEN_EXPIRED: Final = f"rpc error: code = Unauthenticated desc = {INVALID_TOKEN.message}"
"""A `cancel_reason`. etcd's Go client compares the whole text. It then logs in again, and opens a new stream."""


class GrpcStreams:
    def __init__(self, dispatcher: Dispatcher, codec: Codec) -> None:
        self._service = dispatcher.service
        self._callers = dispatcher.callers
        self._joining = dispatcher.joining
        self._codec = codec

    async def _caller(self, call: Call) -> Caller:
        """Return the caller. Raises CoordinationError, and logs it, if the caller is refused."""
        try:
            caller = await self._callers.of(call.request)
            await self._callers.check(caller, Access.USERS)
        except CoordinationError as error:
            self._callers.refused(call.request, error)
            raise
        return caller

    # ---- watch

    async def watch(self, call: Call) -> None:
        """Serve watches until the client cancels the call. The end of its requests does not end them."""
        stranger = None
        try:
            caller = await self._caller(call)
        except CoordinationError as error:
            if error.message not in REFUSALS:
                raise
            caller, stranger = ANYONE, error
        # Clients expect a refusal for each watch, and not for the stream. But strangers must not keep it open.
        stream = self._service.watch(caller)
        tasks = [asyncio.create_task(self._ask(call, stream)), asyncio.create_task(self._tell(call, stream))]
        try:
            limit = None if stranger is None else REFUSED_WITHIN
            done, _ = await asyncio.wait(tasks, timeout=limit, return_when=asyncio.FIRST_EXCEPTION)
            for task in done:
                task.result()
        finally:
            for task in tasks:
                if not task.cancel() and not task.cancelled():
                    task.exception()  # the call ends with the first error, so asyncio need not report another
            await stream.close()
        if stranger is not None:
            raise stranger

    async def _ask(self, call: Call, stream: Watches) -> None:
        while (message := await call.receive(STREAMED_MAX)) is not None:
            asked = self._codec.decode(WatchRequest, message)
            if asked.create_request is not None:
                await self._create(call, stream, asked.create_request)
            elif asked.cancel_request is not None:
                await stream.cancel(asked.cancel_request.watch_id)
            elif asked.progress_request is not None:
                await stream.request_progress()

    async def _create(self, call: Call, stream: Watches, asked: WatchCreateRequest) -> None:
        """Check the credentials for each new watch, as etcd does. A stream can live much longer than its token."""
        try:
            stream.caller = await self._caller(call)
        except CoordinationError as error:
            if error.message not in REFUSALS:
                raise
            await stream.refuse(TOKEN_EXPIRED if error.message == INVALID_TOKEN.message else WATCH_DENIED)
        else:
            await stream.create(asked)

    async def _tell(self, call: Call, stream: Watches) -> None:
        while True:
            await call.writable()
            response = await anext(stream)
            if isinstance(response, WatchPart):
                async with self._joining:
                    response = await self._send_parts(call, stream, response)
            else:
                if response.created and response.canceled:
                    response = msgspec.structs.replace(response, watch_id=NO_WATCHER)
                await call.room(size_at_most(response))  # until it is encoded, it only refers to values in the store
                await _send(call, [self._codec.encode(response)])
            if response.cancel_reason == WATCH_DENIED and stream.caller.user:
                self._callers.refused(call.request, PERMISSION_DENIED.error(), stream.caller.user)

    async def _send_parts(self, call: Call, stream: Watches, response: WatchResponse) -> WatchResponse:
        """Send `response` and the next parts as one message, whose length comes first. Returns the last part."""
        pieces, size = [], 0
        while True:
            await call.room(size + size_at_most(response))
            pieces.append(self._codec.encode(response))
            size += len(pieces[-1])
            if not isinstance(response, WatchPart):
                await _send(call, pieces)
                return response
            response = await anext(stream)

    # ---- the others

    async def keep_alive(self, call: Call) -> None:
        """Renew each lease that the client names, until its requests end."""
        caller = await self._caller(call)
        try:
            while (message := await call.receive(STREAMED_MAX)) is not None:
                lease = self._codec.decode(LeaseKeepAliveRequest, message).ID
                await _send(call, [self._codec.encode(await self._service.lease_keep_alive(lease, caller))])
                await call.writable()
        except CoordinationError as error:
            self._callers.refused(call.request, error, caller.user)
            raise

    async def observe(self, call: Call) -> None:
        """Send the present leader of an election and each new leader, until the client cancels the call."""
        caller = await self._caller(call)
        asked = self._codec.decode(LeaderRequest, await call.only_message())
        try:
            async with aclosing(self._service.observe(asked, caller)) as leaders:
                async for response in leaders:
                    await call.room(0 if response.kv is None else len(response.kv.key) + len(response.kv.value))
                    await _send(call, [self._codec.encode(response)])
                    await call.writable()
        except CoordinationError as error:
            self._callers.refused(call.request, error, caller.user)
            raise


async def _send(call: Call, pieces: list[bytes]) -> None:
    while not call.send(pieces):
        await call.room(sum(map(len, pieces)))
