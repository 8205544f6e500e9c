"""The streams of the JSON API: watch, keepalive and observe. Each JSON object with its line end is one HTTP chunk.

Only very long objects have several chunks (watch_text.py). The HTTP status is sent together with the first response. So
an error before the first response still gets its own status.

The body of a request is a sequence of JSON objects. If the first object is invalid, the request is refused. If a later
object is invalid, the rest of the body is ignored, but the answers continue. etcd's gateway behaves in the same way.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from typing import Final

from balancer.cluster.api.callers import REFUSALS, REFUSED_WITHIN, Access
from balancer.cluster.api.dispatcher import Dispatcher
from balancer.cluster.api.json.errors import JSON, error_answer, error_piece, stream_error_answer
from balancer.cluster.api.json.json import Decoder, Encoder
from balancer.cluster.api.json.objects import JsonObjects
from balancer.cluster.api.json.watch_text import CHUNK_MAX, WatchText
from balancer.cluster.api.long_answers import size_at_most
from balancer.cluster.api.messages import STREAMED_MAX, LeaseKeepAliveRequest, WatchRequest
from balancer.cluster.api.service import WATCH_DENIED, Watches
from balancer.cluster.store.command import ANYONE, Caller
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import PERMISSION_DENIED
from balancer.cluster.store.requests import LeaderRequest, WatchCreateRequest
from balancer.cluster.store.responses import LeaderResponse, LeaseKeepAliveResponse, WatchPart, WatchResponse
from balancer.transport.api.http_server import Request, Response

AT_A_TIME: Final = 16  # after this many objects from one piece of the body, the event loop does other work


class GatewayStreams:
    def __init__(self, dispatcher: Dispatcher) -> None:
        self._service = dispatcher.service
        self._callers = dispatcher.callers
        self._budget = dispatcher.budget
        self._watch_requests = Decoder(WatchRequest, frozenset([WatchRequest]))
        self._watch_responses = Encoder(WatchResponse)
        self._joining = dispatcher.joining
        self._keep_alive_requests = Decoder(LeaseKeepAliveRequest)
        self._keep_alive_responses = Encoder(LeaseKeepAliveResponse)
        self._leader_requests = Decoder(LeaderRequest)
        self._leader_responses = Encoder(LeaderResponse)

    async def watch(self, request: Request) -> Response:
        """Serve watches until the client closes the connection."""
        objects = _objects(request)
        try:
            caller = await self._callers.of(request)
            await self._callers.check(caller, Access.USERS)
        except CoordinationError as error:
            self._callers.refused(request, error)
            if error.message in REFUSALS:
                return await self._denied(objects)
            return error_answer(error.code, error.message)
        stream = self._service.watch(caller)
        reading: asyncio.Task[None] | None = None

        async def close() -> None:
            if reading is not None:
                reading.cancel()
            await stream.close()

        try:
            await self._ask(stream, await anext(objects, None))
        except CoordinationError as error:
            await close()
            return error_answer(Code.UNKNOWN, error.message)
        except BaseException:
            await close()
            raise
        reading = asyncio.create_task(self._ask_on(stream, objects, request))
        return await _answer(self._watched(stream, request, caller), close)

    async def _denied(self, objects: AsyncIterator[bytes]) -> Response:
        """Refuse the first watch as etcd does.

        The answer then ends, so that unauthenticated clients cannot keep connections open.
        """
        try:
            text = await _first_of_stranger(objects) or b"{}"
            asked = self._watch_requests.decode(text).create_request or WatchCreateRequest()
        except CoordinationError as error:
            return error_answer(Code.UNKNOWN, error.message)
        header = self._service.header(self._service.machine.revision)
        refused = WatchResponse(header, asked.watch_id, created=True, canceled=True, cancel_reason=WATCH_DENIED)
        return Response(200, b'{"result":%b}\n' % self._watch_responses.encode(refused), JSON)

    async def _ask(self, stream: Watches, text: bytes | None) -> None:
        if text is None:
            return
        asked = self._watch_requests.decode(text)
        if asked.create_request is not None:
            await stream.create(asked.create_request)
        elif asked.cancel_request is not None:
            await stream.cancel(asked.cancel_request.watch_id)
        elif asked.progress_request is not None:
            await stream.request_progress()

    async def _ask_on(self, stream: Watches, objects: AsyncIterator[bytes], request: Request) -> None:
        try:
            async for text in objects:
                await self._ask(stream, text)
        except CoordinationError:
            # Read and drop the rest of the body. Otherwise this member would not notice the end of the connection.
            async for _ in _pieces(request):
                pass

    async def _watched(self, stream: Watches, request: Request, caller: Caller) -> AsyncGenerator[bytes]:
        text = WatchText()
        async for response in stream:
            if isinstance(response, WatchPart):
                async with self._joining:
                    last, chunk = await self._joined(stream, response, text)
            else:
                # Reserve memory only now. Until the response is encoded, it only refers to values in the store, and
                # needs no memory of its own.
                await self._budget.room(size_at_most(response))
                last, chunk = response, text.add(response)
            if last.cancel_reason == WATCH_DENIED:
                self._callers.refused(request, PERMISSION_DENIED.error(), caller.user)
            yield chunk

    async def _joined(self, stream: Watches, response: WatchResponse, text: WatchText) -> tuple[WatchResponse, bytes]:
        """Join the texts of `response` and of the next parts, up to about CHUNK_MAX bytes.

        Returns the last of these parts, and the joined text.
        """
        pieces, size = [], 0
        while True:
            await self._budget.room(size + size_at_most(response))
            pieces.append(text.add(response))
            size += len(pieces[-1])
            if size >= CHUNK_MAX or not isinstance(response, WatchPart):
                return response, b"".join(pieces)
            response = await anext(stream)

    async def keep_alive(self, request: Request) -> Response:
        """Renew each lease that the client names, until the body of the request ends."""
        objects = _objects(request)
        try:
            known = await self._is_known(request)
            text = await (anext(objects, None) if known else _first_of_stranger(objects))
            first = None if text is None else self._keep_alive_requests.decode(text)
        except CoordinationError as error:
            return error_answer(Code.UNKNOWN, error.message)
        return await _answer(self._logged(request, lambda caller: self._kept(first, objects, caller)), _nothing)

    async def _is_known(self, request: Request) -> bool:
        """Whether the caller of a request has a valid user, or needs none."""
        try:
            await self._callers.check(await self._callers.of(request), Access.USERS)
        except CoordinationError:
            return False
        return True

    async def _logged(
        self, request: Request, pieces_for: Callable[[Caller], AsyncGenerator[bytes]]
    ) -> AsyncGenerator[bytes]:
        """Find the caller of a request, and yield the pieces of its answer. Log the call if the caller is refused."""
        caller = ANYONE
        try:
            caller = await self._callers.of(request)
            await self._callers.check(caller, Access.USERS)
            async with aclosing(pieces_for(caller)) as pieces:
                async for piece in pieces:
                    yield piece
        except CoordinationError as error:
            self._callers.refused(request, error, caller.user)
            raise

    async def _kept(
        self, asked: LeaseKeepAliveRequest | None, objects: AsyncIterator[bytes], caller: Caller
    ) -> AsyncGenerator[bytes]:
        while asked is not None:
            response = await self._service.lease_keep_alive(asked.ID, caller)
            yield b'{"result":%b}\n' % self._keep_alive_responses.encode(response)
            try:
                text = await anext(objects, None)
                asked = None if text is None else self._keep_alive_requests.decode(text)
            except CoordinationError:
                return  # ignore the rest of the body, as `watch` does

    async def observe(self, request: Request) -> Response:
        """Send the present leader of an election and each new leader, until the client closes the connection."""
        try:
            asked = self._leader_requests.decode(request.body)
        except CoordinationError as error:
            return error_answer(error.code, error.message)
        return await _answer(self._logged(request, lambda caller: self._observed(asked, caller)), _nothing)

    async def _observed(self, asked: LeaderRequest, caller: Caller) -> AsyncGenerator[bytes]:
        leaders = self._service.observe(asked, caller)
        try:
            async for response in leaders:
                yield b'{"result":%b}\n' % self._leader_responses.encode(response)
        finally:
            await leaders.aclose()


async def _nothing() -> None:
    return


async def _objects(request: Request) -> AsyncGenerator[bytes]:
    """Yield the JSON objects of the request's body as they arrive."""
    objects = JsonObjects(STREAMED_MAX)
    async for piece in _pieces(request):
        for number, text in enumerate(objects.feed(piece)):
            if number % AT_A_TIME == AT_A_TIME - 1:
                await asyncio.sleep(0)  # a piece may contain thousands of objects, so let the event loop do other work
            yield text
    if objects.rest:
        raise CoordinationError(Code.INVALID_ARGUMENT, "unexpected EOF")


async def _first_of_stranger(objects: AsyncIterator[bytes]) -> bytes | None:
    """Return the first object from an unauthenticated client, or None if its stream ends or takes too long."""
    try:
        async with asyncio.timeout(REFUSED_WITHIN):
            return await anext(objects, None)
    except TimeoutError:
        return None


async def _pieces(request: Request) -> AsyncGenerator[bytes]:
    if request.stream is None:
        yield request.body
    else:
        async for piece in request.stream:
            yield piece


async def _answer(pieces: AsyncGenerator[bytes], close: Callable[[], Awaitable[None]]) -> Response:
    """Wait for the first piece and return the answer. `close` is called when the answer ends."""
    body = _Pieces(pieces, close)
    try:
        body.first = await anext(pieces)
    except StopAsyncIteration:
        await body.aclose()
        return Response(200, b"", JSON)
    except CoordinationError as error:
        await body.aclose()
        return stream_error_answer(error)
    except BaseException:
        await body.aclose()
        raise
    return Response(200, body, JSON)


class _Pieces:
    """A response body whose first piece is already available.

    If the source fails, the error is sent as the last piece.
    """

    def __init__(self, pieces: AsyncGenerator[bytes], close: Callable[[], Awaitable[None]]) -> None:
        self.first: bytes | None = None
        self._pieces = pieces
        self._close = close
        self._over = False

    def __aiter__(self) -> _Pieces:
        return self

    async def __anext__(self) -> bytes:
        if self.first is not None:
            piece, self.first = self.first, None
            return piece
        if self._over:
            raise StopAsyncIteration
        try:
            return await anext(self._pieces)
        except CoordinationError as error:
            self._over = True
            return error_piece(error)

    async def aclose(self) -> None:
        await self._pieces.aclose()
        await self._close()
