"""Loads a configuration with the help of the memo of an earlier load, and makes the next memo."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, cast

import msgspec
from msgspec.structs import replace

from balancer.config import model
from balancer.config.checks.match import condition_sizes, conditions_fit
from balancer.config.checks.scopes import need_whole_file
from balancer.config.checks.unreachable_routes import comparable_match
from balancer.config.convert import convert
from balancer.config.excerpt.chunks import Chunk, Cutter, OmittedChunk, WholeLoadNeededError, Written
from balancer.config.excerpt.memo import Memo, PoolPart, RoutePart, claims_of, hashed, pool_shape, route_shape
from balancer.config.excerpt.selection import Part, select
from balancer.config.load import ALL_CHECKS, Inputs, Loaded, Parsed, judge, parse
from balancer.config.model.base import with_shared_defaults
from balancer.config.model.config import SCHEME
from balancer.config.reading import yaml_nodes as nodes
from balancer.config.reading.files import Found, Reader, UnreadableError
from balancer.config.reading.shorthands import GeneratedName, child, text_at
from balancer.config.reading.source import Path
from balancer.config.schema.file import File
from balancer.config.schema.pools import Pool
from balancer.config.schema.routes import Route
from balancer.config.schema.tcp_pools import http_pools, pools_named_in, tcp_pools, udp_pools
from balancer.errors import ConfigError
from balancer.version import COMMIT

PARTS_MIN = 40  # a configuration with fewer routes and pools gets no memo, because it loads in a few milliseconds
_ROUNDS_MAX: Final = 3  # the first round finds the edit, and the second one adds what the checks need
_SECTIONS: Final = ("routes", "pools")
_MEMO_DECODER: Final = msgspec.msgpack.Decoder(Memo)  # built before the fork, so that no loader process repeats it


def load_again(inputs: Inputs, memo: bytes = b"") -> Loaded:
    """Like `load`, and set `Loaded.memo`. `memo` is that of any earlier load, or empty. Raises ConfigError."""
    files = _Replay(inputs.included)
    with suppress(WholeLoadNeededError, ConfigError):  # the whole load reports the errors
        return _load_excerpt(inputs, files, _decoded(memo, inputs.environ))
    variables, cutter = _Variables(inputs.environ, {}), Cutter({})
    inputs = inputs._replace(environ=variables, included=files.from_start())
    parsed = parse(inputs, cutter.compose)
    loaded = judge(inputs, parsed)
    file = parsed.file
    if len(file.routes) + len(file.pools) < PARTS_MIN or loaded.missing_secrets or need_whole_file(ALL_CHECKS, file):
        return loaded
    return _Excerpt(parsed, cutter, {}, Memo(_frame(inputs, parsed), variables.read)).with_memo(loaded)


def _decoded(memo: bytes, environ: Mapping[str, str]) -> Memo:
    if not memo:
        raise WholeLoadNeededError
    try:
        old = _MEMO_DECODER.decode(memo)
    except msgspec.DecodeError as error:  # another version has made it
        raise WholeLoadNeededError from error
    if any(environ.get(name) != value for name, value in old.variables.items()):
        raise WholeLoadNeededError
    return old


def _load_excerpt(inputs: Inputs, files: _Replay, old: Memo) -> Loaded:
    parts: list[Part] = [*old.routes, *old.pools]
    known = {part.written.chunk.text: part for part in parts if part.written.chunk is not None}
    cutter = Cutter({text: part.written for text, part in known.items()})
    variables = _Variables(inputs.environ, dict(old.variables))
    for _ in range(_ROUNDS_MAX):
        inputs = inputs._replace(environ=variables, included=files.from_start())
        parsed = parse(inputs, cutter.compose)
        file = parsed.file
        is_valid = all(problem.warning for problem in parsed.problems) and conditions_fit(file)
        if not is_valid or need_whole_file(ALL_CHECKS, file) or _frame(inputs, parsed) != old.frame:
            raise WholeLoadNeededError
        excerpt = _Excerpt(parsed, cutter, known, Memo(old.frame, variables.read))
        used = tcp_pools(file) | udp_pools(file) | http_pools(file)
        needed = select(old, excerpt.memo, excerpt.loaded, used)
        if needed <= excerpt.loaded:
            loaded = judge(inputs, parsed, excerpt.convert)
            if excerpt.has_surprise():
                raise WholeLoadNeededError
            return excerpt.with_memo(loaded)
        cutter.keep({part.written.chunk.text for part in needed if part.written.chunk is not None})
    raise WholeLoadNeededError


def _data(parsed: Parsed) -> dict[str, Any]:
    return cast("dict[str, Any]", parsed.source.data())


def _frame(inputs: Inputs, parsed: Parsed) -> bytes:
    others = {key: value for key, value in _data(parsed).items() if key not in _SECTIONS}
    return hashed((COMMIT, ascii(inputs.base), parsed.source.awaits_shared, others))


class _Excerpt:
    """Matches the routes and pools of a parsed excerpt, or of a whole file, with the `known` parts.

    `memo` has all parts. `loaded` are those in the excerpt.
    """

    def __init__(self, parsed: Parsed, cutter: Cutter, known: Mapping[str, Part], empty: Memo) -> None:
        self._parsed = parsed
        self._chunks = cutter.chunks
        self._known = known
        self._routes: dict[RoutePart, tuple[Path, Route, dict[str, Any]]] = {}  # the loaded ones
        self._pools: dict[PoolPart, tuple[Path, Pool, object]] = {}
        self.memo = replace(empty, routes=list(self._route_parts()), pools=list(self._pool_parts()))
        self.loaded: set[Part] = {*self._routes, *self._pools}

    def _route_parts(self) -> Iterator[RoutePart]:
        file, section = self._parsed.file, child(self._parsed.document.root, "routes")
        loaded = zip(file.routes, _data(self._parsed).get("routes", ()), condition_sizes(file), strict=True)
        for index, node in enumerate(section.items if isinstance(section, nodes.Sequence) else ()):
            if isinstance(node, OmittedChunk):
                part = cast("RoutePart", self._known[node.text])
                if node.stem and text_at(node, "name") != part.written.label:  # it gets another number
                    raise WholeLoadNeededError
                yield part
                continue
            route, data, size = next(loaded)
            name = child(node, "name")
            stem = name.stem if isinstance(name, GeneratedName) else ""
            is_served = any(listener.serves(route.name) for listener in file.listeners.values())
            # A variable as the name of a pool stops the search for unused pools.
            is_usual = route.enabled and is_served and "$" not in text_at(node, "pool") + text_at(node, "fallback")
            chunk = self._chunk(("routes", index), data) if is_usual else None
            written = Written(chunk, route.name, text_at(node, "name"), stem)
            match = comparable_match(route, file) if route.enabled else None
            part = self._unchanged(RoutePart(written, tuple(sorted(pools_named_in(route))), match, is_served, size))
            self._routes[part] = ("routes", index), route, data
            yield part

    def _pool_parts(self) -> Iterator[PoolPart]:
        file, section = self._parsed.file, child(self._parsed.document.root, "pools")
        loaded = zip(file.pools.items(), _data(self._parsed).get("pools", {}).values(), strict=True)
        for label, (_, node) in section.entries.items() if isinstance(section, nodes.Mapping) else ():
            if isinstance(node, OmittedChunk):
                yield cast("PoolPart", self._known[node.text])
                continue
            (name, pool), data = next(loaded)
            chunk = None if pool.was else self._chunk(("pools", label), data)
            part = self._unchanged(PoolPart(Written(chunk, name, label, ""), pool.was or "", claims_of(pool)))
            self._pools[part] = ("pools", label), pool, data
            yield part

    def _chunk(self, path: Path, data: object) -> Chunk | None:
        """A part that names a secret is always loaded, because the secret may be gone."""
        if self._parsed.secrets and SCHEME.encode() in msgspec.json.encode(data):
            return None
        return self._chunks.get(self._parsed.source.in_file(path))

    def _unchanged[Kind: (RoutePart, PoolPart)](self, part: Kind) -> Kind:
        """Return the known part that is written like `part`, or else `part`."""
        chunk = part.written.chunk
        known = None if chunk is None else self._known.get(chunk.text)
        return cast("Kind", known) if known is not None and known.written == part.written else part

    def convert(self, file: File, cores: int, base: str) -> model.Config:
        """Like `convert.convert`, and add the omitted parts."""
        if file is not self._parsed.file:  # a secret is missing, so nothing is served
            raise WholeLoadNeededError
        enabled = [part for part in self.memo.routes if part.match is not None]
        config = convert(file, cores, base, [part.written.name for part in enabled])
        routes = {route.name: route for route in config.routes}
        pools = {pool.name: pool for pool in config.pools}
        return replace(
            config,
            routes=tuple(routes.get(part.written.name, part.result) for part in enabled),
            pools=tuple(pools.get(part.written.name, part.result) for part in self.memo.pools),
        )

    def has_surprise(self) -> bool:
        """Whether an unchanged part has a new warning. It may be one of many, or be due to an omitted part."""
        loaded: dict[Path, Part] = {path: part for part, (path, _, _) in self._routes.items()}
        loaded |= {path: part for part, (path, _, _) in self._pools.items()}
        for path in self._parsed.source.mentioned:
            if path[:1] == ("hosts",):  # its advice names the most similar host of all routes
                return True
            if len(path) == 2 and path[0] in _SECTIONS:
                part = loaded.get(path)
                if part is None or (part.shape and not part.is_mentioned):
                    return True
        return False

    def with_memo(self, loaded: Loaded) -> Loaded:
        file, source = self._parsed.file, self._parsed.source
        routes = {route.name: route for route in loaded.config.routes}
        for route_part, (path, route, route_data) in self._routes.items():
            if route_part.written.chunk is not None:
                route_part.shape = route_shape(route_data, route, file)
                route_part.result = routes[route.name] = with_shared_defaults(routes[route.name])
            route_part.is_mentioned = path in source.mentioned
            route_part.is_shadowed = path in source.shadowed
        pools = {pool.name: pool for pool in loaded.config.pools}
        for pool_part, (path, pool, pool_data) in self._pools.items():
            if pool_part.written.chunk is not None:
                pool_part.shape = pool_shape(pool_data, pool)
                name = pool_part.written.name
                pool_part.result = pools[name] = with_shared_defaults(pools[name])
            pool_part.is_mentioned = path in source.mentioned
        config = replace(loaded.config, routes=tuple(routes.values()), pools=tuple(pools.values()))
        return replace(loaded, config=config, memo=msgspec.msgpack.encode(self.memo))


class _Replay:
    """Repeats the answers of a `Reader`, so that all rounds see the same files. They ask in the same order."""

    def __init__(self, read: Reader) -> None:
        self._read = read
        self._answers: list[list[Found] | UnreadableError] = []
        self._next = 0

    def from_start(self) -> Reader:
        self._next = 0
        return self._answer

    def _answer(self, pattern: str) -> list[Found]:
        if self._next == len(self._answers):
            try:
                self._answers.append(list(self._read(pattern)))
            except UnreadableError as error:
                self._answers.append(error)
        answer = self._answers[self._next]
        self._next += 1
        if isinstance(answer, UnreadableError):
            raise answer
        return answer


class _Variables(Mapping[str, str]):
    """The environment. `read` gets each variable that is looked up."""

    def __init__(self, environ: Mapping[str, str], read: dict[str, str | None]) -> None:
        self._environ = environ
        self.read = read

    def __getitem__(self, name: str) -> str:
        self.read[name] = self._environ.get(name)
        return self._environ[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._environ)

    def __len__(self) -> int:
        return len(self._environ)
