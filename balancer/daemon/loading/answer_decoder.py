"""Decodes the answers of the loader, and reuses the routes and pools that an earlier configuration has too.

An edit leaves most of them as they are. Reused objects need no new memory and no garbage collection, and comparing an
object with itself costs nothing.

Invariant: an object is reused only for its own encoding, so the result equals that of a plain decoder.
"""

from collections.abc import Iterable
from typing import Final

import msgspec
from msgspec.structs import asdict

from balancer.config.model import Config, Pool, Route
from balancer.daemon.loading.file_contents import FileContents
from balancer.daemon.loading.loader_messages import Answer, BadConfig, GoodConfig


class _RawConfig(Config, frozen=True, kw_only=True):
    routes: tuple[msgspec.Raw, ...]  # type: ignore[assignment]
    pools: tuple[msgspec.Raw, ...]  # type: ignore[assignment]


class _RawGoodConfig(GoodConfig, frozen=True, tag="GoodConfig"):
    config: _RawConfig


type _RawAnswer = _RawGoodConfig | BadConfig | FileContents

_DECODER: Final[msgspec.msgpack.Decoder[_RawAnswer]] = msgspec.msgpack.Decoder(_RawAnswer)


class AnswerDecoder:
    """The first answer reuses the parts of `config`, and each later one those of the last `GoodConfig`."""

    def __init__(self, config: Config | None = None) -> None:
        self._routes = _Parts(Route, () if config is None else config.routes)
        self._pools = _Parts(Pool, () if config is None else config.pools)

    def decode(self, message: bytes) -> Answer:
        answer = _DECODER.decode(message)
        if not isinstance(answer, _RawGoodConfig):
            return answer
        config = asdict(answer.config)
        config["routes"] = self._routes.decode(config["routes"])
        config["pools"] = self._pools.decode(config["pools"])
        fields = asdict(answer)
        fields["config"] = Config(**config)
        return GoodConfig(**fields)


class _Parts[Part: (Route, Pool)]:
    def __init__(self, kind: type[Part], parts: Iterable[Part]) -> None:
        self._decoder: msgspec.msgpack.Decoder[Part] = msgspec.msgpack.Decoder(kind)
        self._known: dict[bytes, Part] = {msgspec.msgpack.encode(part): part for part in parts}

    def decode(self, encoded: Iterable[msgspec.Raw]) -> tuple[Part, ...]:
        keys = list(map(bytes, encoded))
        parts = tuple(self._known.get(key) or self._decoder.decode(key) for key in keys)
        self._known = dict(zip(keys, parts, strict=True))
        return parts
