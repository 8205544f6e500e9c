"""Decides which responses of a route are compressed, and for which clients.

`ResponseEncoding.intercept` looks at each response of a route with `compress`. The module `encoded_body` sends the
response in the form that `EncodedResponse` describes.
"""

from typing import TYPE_CHECKING

from balancer.clock import monotonic
from balancer.config.model import Compression
from balancer.protocols.compression.accepted import Offer
from balancer.protocols.compression.codings import EVENTS, UNKNOWN, Coding, coding
from balancer.protocols.compression.media_types import MediaTypes
from balancer.protocols.compression.response_fields import ResponseFields, remaining_trailers
from balancer.protocols.http1.forwarding import Edit, remaining_lines
from balancer.protocols.http1.message import CHUNKED, RequestHead, ResponseHead
from balancer.proxy.exchange.encoded_body import PIECE_BYTES, EncodedBody, send_whole
from balancer.proxy.exchange.route_plan import ResponseFilter
from balancer.proxy.upstream.local_stream import LocalStream
from balancer.proxy.upstream.long_responses import is_open_ended

if TYPE_CHECKING:
    from balancer.proxy.exchange.encoded_turns import EncodingTurns, Reservation
    from balancer.proxy.exchange.exchange import Exchange


class EncodedResponse:
    """A response in the form for the client.

    - `coding` is None if the client accepts no compression, or if there is no body.
    - `length` is the length of the body as the backend sends it, or UNKNOWN or EVENTS.
    """

    __slots__ = ("_head", "_lines", "_reservation", "_trailers_wanted", "coding", "length")

    def __init__(self, head: ResponseHead, lines: bytes, request: RequestHead, coding: Coding | None) -> None:
        """`head` is the backend's head, and `lines` are the field lines for the client."""
        self._head = head
        self._lines = lines
        self._trailers_wanted = request.rare.te_trailers and request.minor > 0
        self.coding = coding
        self.length = max(head.length, UNKNOWN)
        self._reservation: Reservation | None = None

    def reserve_encoder(self, turns: EncodingTurns) -> bool:
        """Whether there is room for an encoder. The reservation lasts as long as this object exists."""
        self._reservation = turns.reserve_encoder()
        return self._reservation is not None

    def trailers(self, of_backend: bytes) -> bytes:
        """Return the trailer fields for the client, each ended by CRLF."""
        if not of_backend or not self._trailers_wanted:
            return b""
        return of_backend if self.coding is None else remaining_trailers(of_backend)

    def head(self, size: int = CHUNKED) -> ResponseHead:
        """Return the head for the client. `size` is the size of the encoded body, if it is complete and has no
        trailers.
        """
        head = self._head
        encoded = self.coding is not None
        return ResponseHead(
            raw=b"%b%b\r\n\r\n" % (head.status_line, self._lines),  # an HTTP/2 client may get it without changes
            status=head.status,
            line_end=len(head.status_line),
            status_line=head.status_line,
            length=size if encoded else head.length,
            has_date=head.has_date,
            keep_alive=head.keep_alive,
            rewritten_length=encoded or head.rewritten_length,
        )


class ResponseEncoding(ResponseFilter):
    """The compression of one route's responses. zstd is left out if this Python lacks it."""

    __slots__ = ("_codings", "_min_size", "_offer", "_offer_for_events", "_types")

    def __init__(self, settings: Compression) -> None:
        super().__init__(None)
        found = [coding(name) for name in dict.fromkeys(settings.algorithms)]
        self._codings = {each.name: each for each in found if each is not None}
        names = list(self._codings)
        self._offer = Offer(names)
        # An encoder for Brotli needs 0.6 MB of memory, which is too much for thousands of event streams.
        self._offer_for_events = Offer(sorted(names, key=_is_brotli))
        self._types = MediaTypes(settings.types)
        self._min_size = settings.min_size

    def intercept(self, exchange: Exchange, head: ResponseHead, content: bytes, last: bool, trailers: bytes) -> bool:
        """If the response can be compressed, send it in the form for the client, and return True.

        The response changes even for clients that accept no compression, because its Vary field must list
        Accept-Encoding.
        """
        response = self.response_for(exchange.head, head, exchange.edits.edit_response)
        if response is None:
            return False
        if exchange.cached is not None and _send_kept(exchange, response):
            return True
        if not last and not _has_room(exchange, head, response):
            return False
        if last:
            if head.length < 0 and len(content) < self._min_size:
                return False
            send_whole(exchange, response, content, trailers)
            return True
        encoded = EncodedBody(exchange, response)
        exchange.accept_body(head, encoded, monotonic())
        encoded.begin(content)
        return True

    def covers_type(self, lines: bytes) -> bool:
        return self._types.matches(ResponseFields(lines).content_type)

    def preferred_by(self, request: RequestHead) -> bytes:
        """Return the name of the coding for the client of `request`, or b"". Event streams may use a
        different coding.
        """
        return self._offer.choice_of(request)

    def response_for(self, request: RequestHead, head: ResponseHead, edit: Edit | None) -> EncodedResponse | None:
        """Return the response in the form for the client, or None if the response needs no change for any client."""
        is_small = 0 <= head.length < self._min_size and request.method != b"HEAD" and head.status != 304
        if is_small or head.status in (204, 205, 206):
            return None
        lines = remaining_lines(head.raw, head.line_end, head.cuts)
        fields = ResponseFields(lines if edit is None else edit(lines))
        if head.status == 304:
            known = fields.not_modified(b",".join(request.field(b"if-none-match")))
            return None if known is None else EncodedResponse(head, known, request, None)
        content_type = fields.content_type
        if not self._types.matches(content_type) or not fields.may_change:
            return None
        # A response to HEAD gets the same fields as one to GET, but there is nothing to compress.
        asks_for_head = request.method == b"HEAD"
        if asks_for_head and fields.length is not None and fields.length < self._min_size:
            return None
        events = content_type.startswith(b"text/event-stream")
        offer = self._offer_for_events if events else self._offer
        name = offer.choice_of(request)
        if not name:
            return EncodedResponse(head, fields.plain(), request, None)
        response = EncodedResponse(head, fields.encoded(name), request, None if asks_for_head else self._codings[name])
        if events:
            response.length = EVENTS
        return response


def _is_brotli(name: bytes) -> bool:
    return name == b"br"


def _has_room(exchange: Exchange, head: ResponseHead, response: EncodedResponse) -> bool:
    """A short body needs no encoder. Streams of messages do not count, because they would keep the room for days."""
    if exchange.head.minor < 2 or response.coding is None or 0 <= head.length <= PIECE_BYTES or is_open_ended(head):
        return True
    return response.reserve_encoder(exchange.server.encoding_turns)


def _send_kept(exchange: Exchange, response: EncodedResponse) -> bool:
    """Send the compressed body that the cache has kept. Return False if there is none."""
    stream = exchange.attempt.stream
    if response.coding is None or not isinstance(stream, LocalStream):
        return False
    body = stream.compressed(response.coding)
    if body is None:
        return False
    exchange.downstream.send_head(response.head(len(body)), None, body, True)
    exchange.complete(monotonic(), True)
    return True
