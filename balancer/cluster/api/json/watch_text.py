"""The JSON text of the responses to watches.

A response may arrive in parts (`WatchPart`), because a million events cannot be created at once. Together, the parts
form one JSON object, whose last field is `events`. If the watch is cancelled in the middle of a response, the fields
about the cancellation come after `events`.
"""

from typing import Final

import msgspec

from balancer.cluster.api.json.json import Encoder
from balancer.cluster.store.responses import WatchPart, WatchResponse

CHUNK_MAX: Final = 8 * 1024 * 1024
"""Parts are joined into one HTTP chunk until the chunk has this many bytes.

Some clients, such as etcd3gw, treat each chunk as a complete object. etcd sends every object as one chunk. This size is
enough for the deletion of about 80,000 keys, and joining so many bytes takes a few milliseconds.
"""

_END: Final = b"]}}\n"
_convert: Final = Encoder(WatchResponse).convert
_encode: Final = msgspec.json.Encoder().encode


class WatchText:
    """Encodes the responses of one stream in their order."""

    def __init__(self) -> None:
        self._unfinished = False  # the last text was a part, so its JSON object is not closed yet

    def add(self, response: WatchResponse) -> bytes:
        continues, self._unfinished = self._unfinished, isinstance(response, WatchPart)
        value = _convert(response)
        if not continues:
            text = b'{"result":%b}\n' % _encode(value)
            return text.removesuffix(_END) if self._unfinished else text
        events = value.pop("events", None)
        text = b"," + _encode(events)[1:-1] if events else b""
        if self._unfinished:
            return text
        others = {name: field for name, field in value.items() if name not in ("header", "watch_id")}
        return text + (b"],%b}}\n" % _encode(others)[1:-1] if others else _END)
