"""The keys and values of cluster-wide changes of backends: a weight, a drain, or both.

Each backend has its own key, `/balancer/changes/POOL/NAME`, with both names percent-encoded. The value is JSON. There
may be a key for a backend that this balancer does not have. The balancer remembers such a change, because a reload or a
registration may add the backend later.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from urllib.parse import quote, unquote_to_bytes

import msgspec

from balancer.admin.changes import LiveWeight, Weight
from balancer.admin.overrides import Override, commands_to_end
from balancer.config import model
from balancer.config.schema.scalars import shown
from balancer.daemon.cluster.key_mirror import KeyMirror
from balancer.daemon.saved_state.saved_json import UnreadableJsonError, decode
from balancer.errors import BalancerError

PREFIX = "/balancer/changes/"
VERSION = 1
ENTRIES_MAX = 10_000
# The maximum size of a value in bytes. The values that this program writes have about a hundred bytes.
VALUE_MAX = 4096
_BY_MAX = 200
_NO_PLACE = f"a key looks like {PREFIX}POOL/NAME, both percent-encoded"

type Place = tuple[str, str]  # the names of a pool and of a backend


class UnreadableChangeError(BalancerError):
    """A key or its value is invalid, or has a version that this program does not know. The message has the reason."""


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """The value of one key. `by` is the balancer at which the value was last changed, and `at` is the time (RFC 3339).

    Operators see `by` and `at`. Together, they also identify a drain.
    """

    version: int = VERSION
    weight: Weight | None = None
    drained: bool = False
    keep_sessions: bool = False
    by: str = ""
    at: str = ""

    def to_bytes(self) -> bytes:
        return msgspec.json.encode(self)


class _SavedChange(msgspec.Struct, frozen=True):
    pool: str
    name: str
    change: Change


class _Saved(msgspec.Struct, frozen=True, kw_only=True):
    version: int
    changes: tuple[_SavedChange, ...]
    cluster: int = 0  # the id of the cluster that had the changes; 0 if a stored file lacks it


def key_of(pool: str, name: str) -> str:
    return f"{PREFIX}{quote(pool, safe='')}/{quote(name, safe='')}"


def place_of(key: bytes) -> Place:
    """Return the pool and the name of the backend to which a key belongs."""
    encoded = key.decode("utf-8", "replace").removeprefix(PREFIX).split("/")
    if len(encoded) == 2:
        try:
            pool, name = (unquote_to_bytes(part).decode() for part in encoded)
        except UnicodeDecodeError:
            pool = name = ""
        # Only one spelling of a key is valid, so that a backend cannot have two keys.
        if pool and name and key_of(pool, name).encode() == key:
            return pool, name
    raise UnreadableChangeError(_NO_PLACE)


def change_of(value: bytes) -> Change:
    if len(value) > VALUE_MAX:
        raise UnreadableChangeError(f"it has more than {VALUE_MAX} bytes")
    try:
        return decode(value, Change, VERSION)
    except UnreadableJsonError as error:
        raise UnreadableChangeError(str(error)) from None


def changed(
    before: Change | None,
    *,
    weight: LiveWeight | None,
    drained: bool | None,
    keep_sessions: bool = False,
    by: str,
    at: str,
) -> Change | None:
    """Return the new value for a backend's key, or None if the key must be deleted.

    If `weight` or `drained` is None, this part of the value stays as it is. `keep_sessions` is only used if `drained`
    is True. If `before` already has the wanted values, it is returned unchanged, with its author and time.
    """
    old = before or Change()
    new_weight = old.weight if weight is None else None if weight == "file" else weight
    new_drained = old.drained if drained is None else drained
    keeps = old.keep_sessions if drained is None else drained and keep_sessions
    if new_weight is None and not new_drained:
        return None
    if (new_weight, new_drained, keeps) == (old.weight, old.drained, old.keep_sessions):
        return before
    return Change(weight=new_weight, drained=new_drained, keep_sessions=keeps, by=by[:_BY_MAX], at=at)


def combined(present: Change | None, earlier: Change) -> Change:
    """Return `present` with the drain and the weight of `earlier`, as far as it has none of its own."""
    if present is None:
        return earlier
    weight = earlier.weight if present.weight is None else present.weight
    return msgspec.structs.replace(earlier if earlier.drained and not present.drained else present, weight=weight)


def mirror(report: Callable[[Collection[Place]], None]) -> KeyMirror[Place, Change]:
    """Create the local copy of all changes that have an effect.

    `report` gets the backends whose values have changed.
    """
    return KeyMirror(PREFIX, "changes", _place_at, _effect_at, changed=report, most=ENTRIES_MAX)


def _place_at(rest: str) -> Place:
    """Return the pool and the backend that a key names. `rest` is the key without PREFIX. If the key is invalid, the
    returned backend name is "".
    """
    try:
        return place_of(f"{PREFIX}{rest}".encode())
    except UnreadableChangeError:
        return rest, ""


def _effect_at(place: Place, value: bytes) -> Change | None:
    if not place[1]:
        raise UnreadableChangeError(_NO_PLACE)
    change = change_of(value)
    return change if change.weight is not None or change.drained else None


# ---- text for people, and data for the next start


def words(changes: Mapping[Place, Change], entries: dict[str, dict[str, model.Backend]]) -> Iterator[str]:
    return (f"pool {each.pool}: {each.text}" for each in overrides(changes, entries))


def overrides(changes: Mapping[Place, Change], entries: dict[str, dict[str, model.Backend]]) -> Iterator[Override]:
    """Describe each change. `entries` are the backends of this balancer."""
    for (pool, name), change in sorted(changes.items(), key=lambda each: each[0]):
        entry = entries.get(pool, {}).get(name)
        weight = [] if change.weight is None else [f"weight {change.weight}"]
        if weight and entry is not None and entry.weight != change.weight:
            weight = [f"{weight[0]} instead of {entry.weight}"]
        drained = ["drained, but sessions stay"] if change.keep_sessions else ["drained"] if change.drained else []
        settings = ", ".join([*weight, *drained])
        unknown = ", and there is no such backend here" if entry is None else ""
        remedy = commands_to_end(pool, name, "--cluster", drained=change.drained, weight=change.weight)
        yield Override(pool, f"backend {name}: {settings} in the whole cluster, {origin(change)}{unknown}", remedy)


def to_bytes(changes: Mapping[Place, Change], cluster: int = 0) -> bytes:
    saved = tuple(_SavedChange(*place, change) for place, change in changes.items())
    return msgspec.json.encode(_Saved(version=VERSION, changes=saved, cluster=cluster))


def from_bytes(saved: bytes) -> dict[Place, Change]:
    """Decode the changes in `saved`, which is a result of `to_bytes`."""
    found = decode(saved, _Saved, VERSION)
    return {(one.pool, one.name): one.change for one in found.changes[:ENTRIES_MAX]}


def cluster_in(saved: bytes) -> int:
    """Return the id of the cluster in `saved`, which is a result of `to_bytes`."""
    return decode(saved, _Saved, VERSION).cluster


def origin(change: Change) -> str:
    """Return the author and the time of a change, as a part of a sentence."""
    by = f"set at {shown(change.by)}" if change.by else "set at an unknown balancer"
    return f"{by} ({shown(change.at)[1:-1]})" if change.at else by
