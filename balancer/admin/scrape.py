"""Answers requests for /metrics: chooses the series, the format and the compression, and sends the text in pieces."""

import asyncio
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from urllib.parse import parse_qsl

from balancer.config.schema.addresses import normal_name
from balancer.telemetry import exposition
from balancer.telemetry.aggregate import Aggregate
from balancer.transport.api.http_server import Request, Response, error_response

_GZIP = 16 + zlib.MAX_WBITS
_LEVEL = 1  # the lines repeat so much that the fastest level is enough


class Scrapes:
    def __init__(self, aggregate: Callable[[], Awaitable[Aggregate]]) -> None:
        self._aggregate = aggregate
        self._has_library = False

    async def answer(self, request: Request) -> Response:
        pairs = parse_qsl(request.query, keep_blank_values=True)
        query = dict(pairs)
        if query.get("durations") not in (None, "all"):
            return error_response(400, "bad_query", "durations can be all")
        if not self._has_library:
            await asyncio.to_thread(exposition.import_library)
            self._has_library = True
        aggregate = await self._aggregate()
        exposition.read_process(aggregate)
        pools = tuple(dict.fromkeys(normal_name(value) for key, value in pairs if key == "pool"))
        if pools and set(pools).difference(aggregate.pools()):
            return error_response(404, "unknown_pool", "no pool of this name has any metrics")
        names = frozenset(value for key, value in pairs if key == "name[]")
        content_type = content_type_for(request.headers.get("accept", ""))
        pieces = exposition.pieces(aggregate, exposition.Selection(pools, "durations" in query, names), content_type)
        headers = [("vary", "Accept, Accept-Encoding")]
        if _weights(request.headers.get("accept-encoding", "")).get("gzip"):
            pieces = compressed(pieces)
            headers.append(("content-encoding", "gzip"))
        return Response(200, _in_turns(pieces), content_type, tuple(headers))


def content_type_for(accept: str) -> str:
    """Return OpenMetrics if the client names it and does not prefer plain text. The library's choice ignores `q`."""
    weights = _weights(accept)
    weight = weights.get("application/openmetrics-text", 0.0)
    return exposition.OPENMETRICS if weight and weight >= weights.get("text/plain", 0.0) else exposition.TEXT


def _weights(field: str) -> dict[str, float]:
    """Return the highest `q` of each item in a field such as Accept. An item with an invalid `q` is left out."""
    weights: dict[str, float] = {}
    for item in field.lower().split(","):
        name, *parameters = (part.strip() for part in item.split(";"))
        text = next((each[2:] for each in parameters if each.startswith("q=")), "1")
        if text.isascii() and text.replace(".", "", 1).isdigit():
            weights[name] = max(float(text), weights.get(name, 0.0))
    return weights


def compressed(pieces: Iterator[bytes]) -> Iterator[bytes]:
    compressor = zlib.compressobj(_LEVEL, wbits=_GZIP)
    yield from map(compressor.compress, pieces)
    yield compressor.flush()


async def _in_turns(pieces: Iterator[bytes]) -> AsyncIterator[bytes]:
    """Let the event loop do other work after each piece."""
    for piece in pieces:
        if piece:
            yield piece
        await asyncio.sleep(0)
