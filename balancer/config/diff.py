"""The difference between two configurations, as text for operators."""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial

import msgspec

from balancer.config import model
from balancer.config.model.pools import asks_for_limit
from balancer.config.renames import NO_RENAMES, Renames, address_of
from balancer.config.schema.scalars import shown

NAMES_MAX = 5
"""The maximum number of names in a line. If there are more names, the line shows only their count."""
LIVE_FIELDS = frozenset(
    (
        "workers",
        "via",
        "max_connections",
        "watch",
        "include",
        "certificate_dirs",
        "shutdown_delay",
        "shutdown_grace",
        "tunnel_grace",
        "log.level",
        "log.access",
        "dns.refresh",
        "dns.grace",
        "dns.servers",
        "cache.size",
        "cache.max_response",
        "containers",
        *(f"containers.{name}" for name in model.Containers.__struct_fields__),
        "tracing",
        *(f"tracing.{name}" for name in model.Tracing.__struct_fields__),
        "notify",
        *(f"notify.{name}" for name in model.Notify.__struct_fields__),
    )
)
"""The settings of the process that a reload can change. A change of any other setting needs an upgrade, which starts
new processes.
"""
_BEYOND_UPGRADE = {
    "user": "a restart",
    "coordination.embedded.name": "an empty data directory, because it makes a new member",
    "coordination.embedded.engine": "a restart, and a backup and its restore if the cluster has begun",
}
"""Settings that even an upgrade cannot change, each with what a change needs."""
_FIRST_START = frozenset(f"coordination.embedded.{name}" for name in ("members", "seeds", "join"))
"""A member that has begun ignores these settings, apart from its own address. So they do not prevent a reload."""

_SHARES = frozenset(("panic_threshold", "max_ejected", "budget", "sample"))
_NUMBERS = frozenset(("budget_min",))  # numbers without a unit; all other floats are percentages or times in seconds
_QUEUE_DEFAULTS = {"queue_timeout": "queue_timeout_is_default", "queue_max": "queue_max_is_default"}
_SECRETS = frozenset(("users", "superuser", "client_secret", "send", "send_hex", "url"))  # never in logs
_NOTHING = "nothing"
_LONG = "another value"  # this text replaces a value that is too long for a line
_SECTIONS = ("listeners", "routes", "pools")


class Difference(msgspec.Struct, frozen=True):
    """The changes from an old configuration to a new one. If `changes` is empty, the two are equal.

    `changes` has one text for each change. `needs_restart` has the changed settings that a reload cannot apply.
    """

    changes: tuple[str, ...] = ()
    needs_restart: tuple[str, ...] = ()


def difference(
    old: model.Config, new: model.Config, *, disabled: Collection[str] = (), renames: Renames = NO_RENAMES
) -> Difference:
    """Compare two configurations. The changes are in the order process, lookup tables, listeners, routes, pools.

    `disabled` has the routes with `enabled: false` in the new file. `new` does not contain them. O(n log n) for n
    routes, and O(size) for everything else.
    """
    if old == new:
        return Difference()
    process = list(_process(old, new))
    words = [text for _, text in process]
    words += _lookup_tables(old, new)
    words += _Sides(old.listeners, new.listeners).words("listener", _listener)
    words += _routes(old.routes, new.routes, disabled)
    words += _Sides(old.pools, new.pools, renames.pools).words("pool", partial(_pool, renames))
    if not words and old.shared_pools != new.shared_pools:
        words.append("pools move into or out of a shared configuration")
    if not words and old.root_paths != new.root_paths:
        words.append("paths move into or out of this machine's own files")
    if not words:
        words.append("the order of listeners, pools or backends in the file")
    return Difference(
        changes=tuple(words),
        needs_restart=tuple(
            name for name, _ in process if name not in LIVE_FIELDS and not _is_for_first_start(name, old, new)
        ),
    )


class _Sides[Named: (model.Listener, model.Route, model.Pool, model.Backend)]:
    """The listeners, routes or pools of two configurations. `both` has pairs of objects with the same name, or with
    the names in `renamed`. `added` and `both` are in the order of the new configuration, and `removed` is in the order
    of the old one.
    """

    def __init__(self, old: Sequence[Named], new: Sequence[Named], renamed: Mapping[str, str] | None = None) -> None:
        renamed = renamed or {}
        before = {one.name: one for one in old if one.name not in renamed}
        before |= {renamed[one.name]: one for one in old if one.name in renamed}
        stayed = {before[one.name].name for one in new if one.name in before}
        self.added = [one.name for one in new if one.name not in before]
        self.removed = [one.name for one in old if one.name not in stayed]
        self.both: list[tuple[Named, Named]] = [(before[one.name], one) for one in new if one.name in before]

    def words(
        self, kind: str, compare: Callable[[Named, Named], Iterable[str]], disabled: Collection[str] = ()
    ) -> Iterator[str]:
        for name in self.added:
            yield f"{kind} {name}: new"
        for name in self.removed:
            yield f"{kind} {name}: {'disabled' if name in disabled else 'removed'}"
        for was, now in self.both:
            differences = [] if was == now else list(compare(was, now))
            if differences:
                yield f"{kind} {now.name}: {', '.join(differences)}"


def _process(old: model.Config, new: model.Config) -> Iterator[tuple[str, str]]:
    for path, was, now in _fields(old, new, "", (*_SECTIONS, "shared_pools", "root_paths")):
        if path == "containers.entry_points" and _follows_listeners(old, new):
            continue
        if path == "coordination.embedded.peer" and _follows_dns(old, new):
            continue
        if _is_for_first_start(path, old, new):
            remark = "only the first start of a member uses this; if it still waits for that, run `balancer upgrade`"
            yield path, f"{path}: {_becomes(path, was, now)}; {remark}"
            continue
        needs = _BEYOND_UPGRADE.get(path, "`balancer upgrade` or a restart")
        yield path, f"{path}: {_becomes(path, was, now)}{'' if path in LIVE_FIELDS else f'; this needs {needs}'}"


def _is_for_first_start(path: str, old: model.Config, new: model.Config) -> bool:
    return path in _FIRST_START and _member_address(old) == _member_address(new)


def _follows_dns(old: model.Config, new: model.Config) -> bool:
    """Whether only the family of the member's wildcard changed. DNS decides it, and may have been down at the start."""
    was, now = _member(old).peer, _member(new).peer
    address = _member_address(new)
    has_name = not address.startswith("[") and any(character.isalpha() for character in address)
    return has_name and was.port == now.port and {was.host, now.host} == {"0.0.0.0", "::"}


def _member_address(config: model.Config) -> str:
    member = _member(config)
    return member.members[member.name]


def _member(config: model.Config) -> model.EmbeddedCluster:
    assert config.coordination is not None
    assert config.coordination.embedded is not None
    return config.coordination.embedded


def _follows_listeners(old: model.Config, new: model.Config) -> bool:
    """Whether the entry points changed only because listeners were added or removed.

    That change has its own message.
    """
    assert old.containers is not None
    assert new.containers is not None
    was, now = set(old.containers.entry_points.items()), set(new.containers.entry_points.items())
    changed = {one.name for one in old.listeners} ^ {one.name for one in new.listeners}
    return all(name == listener and listener in changed for name, listener in was ^ now)


def _lookup_tables(old: model.Config, new: model.Config) -> Iterator[str]:
    """Describe changed lookup tables. All listeners have the same tables, so only the first listener is compared."""
    was, now = (config.listeners[0].maps if config.listeners else {} for config in (old, new))
    for name in sorted(was.keys() | now.keys()):
        if was.get(name) != now.get(name):
            change = "new" if name not in was else "gives other results" if name in now else "removed"
            yield f"lookup table {name}: {change}"


def _fields(
    old: msgspec.Struct, new: msgspec.Struct, prefix: str = "", left_out: Iterable[str] = ("name",)
) -> Iterator[tuple[str, object, object]]:
    """Yield the path, the old and the new value of each changed setting. Sections are compared key by key."""
    for field in old.__struct_fields__:
        was, now = getattr(old, field), getattr(new, field)
        if field in left_out or was == now:
            continue
        path = prefix + field
        if isinstance(was, msgspec.Struct) and type(was) is type(now) and not isinstance(was, model.Bind):
            yield from _fields(was, now, f"{path}.", ())
        else:
            yield path, was, now


def _settings(old: msgspec.Struct, new: msgspec.Struct, left_out: Sequence[str]) -> Iterator[str]:
    for path, was, now in _fields(old, new, "", left_out):
        yield f"{path} {_becomes(path, was, now)}"


def _becomes(path: str, was: object, now: object) -> str:
    if isinstance(was, msgspec.Struct) and now is None:
        return "removed"
    if was is None and isinstance(now, msgspec.Struct):
        return "added"
    before, after = _value(was, path), _value(now, path)
    if _LONG in (before, after):
        return "added" if before == _NOTHING else "removed" if after == _NOTHING else "changed"
    return f"{before} becomes {after}"


def _value(value: object, path: str = "") -> str:
    """Return `value` as users write it in the file. Returns _LONG if it is secret or too long for a line."""
    if value is None:
        return "off"
    if value and path.rpartition(".")[2] in _SECRETS and not path.endswith("timeouts.send"):
        return _LONG
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, model.Bind):
        return value.text
    if isinstance(value, float):
        name = path.rpartition(".")[2]
        if name in _SHARES:
            return "off" if value == 0 else f"{value * 100:.10g}%"
        if name in _NUMBERS:
            return f"{value:.10g}"
        return f"{value:.10g}s" if value >= 1 else f"{value * 1000:.10g}ms"
    if isinstance(value, str):
        return shown(value)
    if isinstance(value, int):
        return str(value)
    if isinstance(value, tuple | dict) and not value:
        return _NOTHING
    if isinstance(value, tuple) and len(value) <= NAMES_MAX and all(isinstance(one, str) for one in value):
        return ", ".join(value)
    return _LONG


def _address(bind: model.Bind) -> str:
    return f"udp://{bind.text}" if bind.udp else bind.text


def _listener(old: model.Listener, new: model.Listener) -> Iterator[str]:
    more = [_address(bind) for bind in new.bind if bind not in old.bind]
    less = [_address(bind) for bind in old.bind if bind not in new.bind]
    if more:
        yield f"also listens on {' and '.join(more)}"
    if less:
        yield f"no longer listens on {' and '.join(less)}"
    if old.tls is not None and new.tls is not None and old.tls.certificates != new.tls.certificates:
        yield "other certificates"
        old = msgspec.structs.replace(old, tls=msgspec.structs.replace(old.tls, certificates=new.tls.certificates))
    elif (old.tls is None) is not (new.tls is None):
        yield "speaks TLS" if old.tls is None else "no longer speaks TLS"
        old = msgspec.structs.replace(old, tls=new.tls)
    served_before, served_now = set(old.routes), set(new.routes)
    more = [route for route in new.routes if route not in served_before]
    less = [route for route in old.routes if route not in served_now]
    if more:
        yield f"also serves {_named(more, 'routes')}"
    if less:
        yield f"no longer serves {_named(less, 'routes')}"
    yield from _settings(old, new, ("name", "bind", "routes", "maps", "token_values"))


def _routes(old: Sequence[model.Route], new: Sequence[model.Route], disabled: Collection[str]) -> Iterator[str]:
    if old == new:
        return
    sides = _Sides(old, new)
    yield from sides.words("route", _route, disabled)
    places = {route.name: place for place, route in enumerate(old)}
    stayed = [now.name for _, now in sides.both]
    moved = _moved([places[name] for name in stayed])
    for index in sorted(moved):
        where = "last" if index + 1 == len(stayed) else f"before {stayed[index + 1]}"
        yield f"route {stayed[index]}: now comes {where}"


def _moved(places: Sequence[int]) -> set[int]:
    """Return the positions of the objects that have moved. O(n log n).

    `places` has the old position of each object, in the new order. The objects that form the longest rising subsequence
    count as not moved. So as few objects as possible count as moved. If two routes were swapped, the first one counts
    as moved: it "now comes before" the other.
    """
    ends: list[int] = []  # ends[n] is the lowest last value of any rising subsequence with n + 1 items
    at: list[int] = []  # for each value in `ends`, its position in `places`
    previous: list[int] = []
    for index, place in enumerate(places):
        length = bisect_left(ends, place)
        previous.append(at[length - 1] if length else -1)
        if length == len(ends):
            ends.append(place)
            at.append(index)
        else:
            ends[length], at[length] = place, index
    moved = set(range(len(places)))
    index = at[-1] if at else -1
    while index >= 0:
        moved.discard(index)
        index = previous[index]
    return moved


def _route(old: model.Route, new: model.Route) -> Iterator[str]:
    if old.match != new.match:
        yield "matches other requests"
    before, after = old.action, new.action
    if isinstance(before, model.FilesAction) and isinstance(after, model.FilesAction) and before.root == after.root:
        yield from (f"files.{words}" for words in _settings(before, after, ()))
    elif before != after:
        yield f"now {_action(after)}"
    if old.headers != new.headers:
        yield "edits other header fields"
    if old.rewrite != new.rewrite:
        yield "rewrites otherwise"
    for name in sorted(old.timeouts.keys() | new.timeouts.keys()):
        was, now = (_value(one.timeouts[name]) if name in one.timeouts else "the pool's" for one in (old, new))
        if was != now:
            yield f"timeouts.{name} {was} becomes {now}"
    yield from _settings(old, new, ("name", "match", "action", "headers", "rewrite", "timeouts"))


def _action(action: model.Action) -> str:
    if isinstance(action, model.PoolAction):
        return f"leads to pool {action.pool}"
    if isinstance(action, model.SplitAction):
        return f"leads to pool {action.read} for reading and {action.write} for writing"
    if isinstance(action, model.SharesAction):
        return f"leads to {action.text}" + ("" if action.by is None else f", by {shown(action.by)}")
    if isinstance(action, model.RedirectAction):
        return f"redirects to {shown(action.to)} with {action.status}"
    if isinstance(action, model.FilesAction):
        return f"answers with files of {shown(action.root)}"
    return f"answers {action.status} itself"


def _pool(renames: Renames, old: model.Pool, new: model.Pool) -> Iterator[str]:
    unchanged = set(new.backends)  # host names may have swapped their addresses, which is no change of the file
    places = ((old.name, one.name) for one in old.backends if one not in unchanged)
    names = {place[1]: renames.backends[place][1] for place in places if place in renames.backends}
    sides = _Sides(old.backends, new.backends, names)
    moved = [now.name for was, now in sides.both if was.name == now.name and address_of(was) != address_of(now)]
    renamed = [f"{now.name}: renamed from {was.name}" for was, now in sides.both if was.name != now.name]
    fresh = {*sides.added, *moved}
    if old.name != new.name:
        yield f"renamed from {old.name}"
    if sides.added:
        count = len(sides.added)
        remarks = _remarks(", ".join(sides.added) if count <= NAMES_MAX else "", slow_start_of(new, sides.added, fresh))
        yield f"+{count} {'backend' if count == 1 else 'backends'}{remarks}"
    if sides.removed:
        yield f"{_named(sides.removed, 'backends')} {'drains' if len(sides.removed) == 1 else 'drain'}"
    if moved:
        yield f"another address for {_named(moved, 'backends')}{_remarks(slow_start_of(new, moved, fresh))}"
    changed = renamed + [
        f"{now.name}: {text}"
        for was, now in sides.both
        if was != now
        for text in (*_former_name(was, now), *_settings(was, now, ("name", "was", "host", "port", "path", "service")))
    ]
    yield from changed[:NAMES_MAX]
    if len(changed) > NAMES_MAX:
        yield f"and {len(changed) - NAMES_MAX:,} more changes of backends"
    described = ("name", "backends", "adaptive_concurrency", "panic_threshold", "panic_is_auto", "version", "rollout")
    of_buffers = ("buffer_requests", "buffer_requests_is_auto", "buffer_responses")
    of_defaults = ("strategy_is_default", "body_idle_is_written", *_QUEUE_DEFAULTS.values())
    yield from _former_name(old, new)
    yield from _settings(old, new, ("was", *described, *of_buffers, *of_defaults))
    yield from _queue_defaults(old, new)
    yield from _buffers(old, new)
    if old.timeouts.body_idle == new.timeouts.body_idle and old.body_idle_is_written != new.body_idle_is_written:
        yield f"event streams get {'timeouts.body_idle' if new.body_idle_is_written else 'tunnel_idle'}"
    if (old.version, old.rollout) != (new.version, new.rollout):
        yield "its deployment ends" if new.rollout is None else f"its deployment is at {new.rollout.percent} %"
    yield from _adaptive_concurrency(old, new)
    yield from _panic_threshold(old, new)


def _former_name[Named: (model.Pool, model.Backend)](old: Named, new: Named) -> Iterator[str]:
    if new.was not in (old.was, old.name):
        yield f"was {new.was}" if new.was else "`was` removed"


def _buffers(old: model.Pool, new: model.Pool) -> Iterator[str]:
    before, after = _buffer_values(old), _buffer_values(new)
    for key, was in before.items():
        if was != after[key]:
            yield f"{key} {was} becomes {after[key]}"


def _buffer_values(pool: model.Pool) -> dict[str, str]:
    return {
        "buffer_requests": "auto" if pool.buffer_requests_is_auto else _value(pool.buffer_requests),
        "buffer_responses": "auto" if pool.buffer_responses == "auto" else _value(pool.buffer_responses),
    }


def _queue_defaults(old: model.Pool, new: model.Pool) -> Iterator[str]:
    for key, flag in _QUEUE_DEFAULTS.items():
        if getattr(old, key) == getattr(new, key) and getattr(old, flag) != getattr(new, flag):
            effect = "no longer limits" if getattr(new, flag) else "also limits"
            yield f"{key} {effect} the wait for busy backends"


def _panic_threshold(old: model.Pool, new: model.Pool) -> Iterator[str]:
    was, now = (
        "auto" if pool.panic_is_auto else _value(pool.panic_threshold, "panic_threshold") for pool in (old, new)
    )
    if was != now:
        yield f"panic_threshold {was} becomes {now}"


def _adaptive_concurrency(old: model.Pool, new: model.Pool) -> Iterator[str]:
    """Report the value in effect, which another strategy can change too."""
    was, now = (_value(asks_for_limit(pool.strategy, pool.adaptive_concurrency)) for pool in (old, new))
    if was != now:
        yield f"adaptive_concurrency {was} becomes {now}"
    elif old.adaptive_concurrency != new.adaptive_concurrency and old.has_windows != new.has_windows:
        yield f"the limit for busy backends is {'on' if new.has_windows else 'off'}"
    elif old.adaptive_concurrency != new.adaptive_concurrency:
        yield f"adaptive_concurrency stays {now}"


def slow_start_of(pool: model.Pool, names: Collection[str], fresh: Collection[str]) -> str:
    """Return "slow start, 30s" if the new backends `names` get less than their share at first, or "".

    `fresh` has all backends that start now. Shares are relative, so a slow start needs a backend that is not fresh.
    """
    chosen = set(names)
    starting = {one.backup for one in pool.backends if one.weight and one.name in chosen}
    staying = {one.backup for one in pool.backends if one.weight and one.name not in fresh}
    return f"slow start, {_value(pool.slow_start)}" if pool.slow_start is not None and starting & staying else ""


def _remarks(*texts: str) -> str:
    return f" ({'; '.join(filter(None, texts))})" if any(texts) else ""


def _named(names: Sequence[str], kind: str) -> str:
    if len(names) > NAMES_MAX:
        return f"{len(names):,} {kind}"
    return " and ".join(names) if len(names) < 3 else f"{', '.join(names[:-1])} and {names[-1]}"
