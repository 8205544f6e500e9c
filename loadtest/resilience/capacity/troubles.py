"""What goes wrong in the rows. A trouble begins when it is called, and is cancelled at the end of the load."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from random import Random

from loadtest.resilience.capacity.backend import Backend, Call, Handler, work

type Trouble = Callable[[Sequence[Backend]], Coroutine[None, None, None]]
BAD_PAGE = "/item/666"
OUTAGE_SECONDS = 13.0
SLOW_ERROR_SECONDS = 2.0
SLOWED_SECONDS = 2.0
EXPORT_SECONDS = 15  # default checks need up to 14 s to find that a backend does not answer
NOTICE_SECONDS = 9.0  # and up to 8 s to find that it answers 503
MOST_IN_FLIGHT = 6  # of a backend that rejects requests: enough that its slots are never idle in an overload
_DOWN_SECONDS, _BETWEEN_RESTARTS_SECONDS, _FLAP_SECONDS, _BYTE_SECONDS = 3.0, 2.0, 2.0, 0.2


def at(backends_with_it: slice, handler: Handler) -> Trouble:
    """The trouble in which these backends use `handler` until the end."""

    async def trouble(backends: Sequence[Backend]) -> None:
        for backend in backends[backends_with_it]:
            backend.handler = handler

    return trouble


async def none(_backends: Sequence[Backend]) -> None:
    """The load alone is the trouble."""


def rolling_restart(down: float = _DOWN_SECONDS, between: float = _BETWEEN_RESTARTS_SECONDS) -> Trouble:
    """Only one backend is down at a time."""

    async def trouble(backends: Sequence[Backend]) -> None:
        for backend in backends:
            backend.stop()
            await asyncio.sleep(down)
            await backend.start()
            await asyncio.sleep(between)

    return trouble


async def all_but_first_leave(backends: Sequence[Backend]) -> None:
    """They announce it by their health checks, and later lose their application."""
    for backend in backends[1:]:
        backend.handler = _fail_checks
    await asyncio.sleep(NOTICE_SECONDS)
    for backend in backends[1:]:
        backend.handler = answer(404)


async def _fail_checks(call: Call) -> None:
    await (work if call.number else answer(503))(call)


async def shared_outage(backends: Sequence[Backend]) -> None:
    """All backends answer 500, and recover together."""
    await _fail_for(backends, 500, OUTAGE_SECONDS)


async def first_turns_slow(backends: Sequence[Backend]) -> None:
    """The first backend needs much longer for each request, but passes its health checks."""
    backends[0].seconds = SLOWED_SECONDS


async def first_flaps(backends: Sequence[Backend]) -> None:
    """The first backend answers 503 half of the time."""
    while True:
        await _fail_for(backends[:1], 503, _FLAP_SECONDS)
        await asyncio.sleep(_FLAP_SECONDS)


async def _fail_for(backends: Sequence[Backend], status: int, seconds: float) -> None:
    for backend in backends:
        backend.handler = answer(status)
    await asyncio.sleep(seconds)
    for backend in backends:
        backend.handler = work


async def first_half_dies(backends: Sequence[Backend]) -> None:
    """The dead backends are neighbours in the list, as those of one rack."""
    for backend in backends[: len(backends) // 2]:
        backend.crash()


def answer(status: int) -> Handler:
    """The handler that answers every request with `status` at once."""

    async def handler(call: Call) -> None:
        call.respond(status)

    return handler


async def fail_bad_page(call: Call) -> None:
    """Answer 503 for one URL."""
    await (answer(503) if call.path == BAD_PAGE else work)(call)


def slow_bad_page(seconds: float, status: int) -> Handler:
    """The handler for which one URL holds a slot for `seconds`. Health checks wait for a slot too."""

    async def handler(call: Call) -> None:
        is_bad = call.path == BAD_PAGE
        async with call.backend.slots:
            if call.number:
                await asyncio.sleep(seconds if is_bad else call.backend.seconds)
        call.respond(status if is_bad else 200)

    return handler


async def fail_bad_data(call: Call) -> None:
    """Answer 500 to a tenth of the requests, and to the same ones at each backend."""
    is_bad = call.number and Random(call.number).random() < 0.1
    await (answer(500) if is_bad else work)(call)


async def crash_at_bad_page(call: Call) -> None:
    """Crash at one URL, and start again later."""
    if call.path != BAD_PAGE:
        await work(call)
        return
    call.backend.crash()
    await asyncio.sleep(_DOWN_SECONDS)
    await call.backend.start()


async def hang(_call: Call) -> None:
    """Never answer."""
    await asyncio.sleep(3600)  # without a timer, the garbage collector would destroy the task


async def drip_head(call: Call) -> None:
    """Send the whole response byte by byte."""
    await _drip(call, b"".join(call.response()))


async def drip_body(call: Call) -> None:
    """Send the head at once, and the body byte by byte."""
    head, body = call.response()
    call.writer.write(head)
    await _drip(call, body)


async def _drip(call: Call, data: bytes) -> None:
    for byte in data:
        if call.writer.is_closing():
            return
        call.writer.write(bytes([byte]))
        await asyncio.sleep(_BYTE_SECONDS)


async def reject_if_full(call: Call) -> None:
    """Answer 503 instead of keeping a long queue."""
    await (answer(503) if call.backend.in_flight > MOST_IN_FLIGHT else work)(call)


async def drop_if_full(call: Call) -> None:
    """Close the connection instead of keeping a long queue."""
    if call.backend.in_flight > MOST_IN_FLIGHT:
        call.writer.transport.abort()
    else:
        await work(call)
