"""Turns the keys below the prefix of a pool into registered backends, and reports invalid keys. No I/O.

The part of the key after the prefix is the backend's name. The name may contain slashes, because some programs add a
path of their own. Examples are the tool Registrator and programs that use etcd's Go library. The value is an address,
or a JSON object with an address.
"""

from collections.abc import Iterable, Mapping
from typing import Annotated, NamedTuple

import msgspec

from balancer.admin.changes import NewBackend, Weight
from balancer.cluster.store.access_keys import UNVOUCHED
from balancer.cluster.store.responses import JUMP_LEAST, KeyValue
from balancer.config.model import Backend
from balancer.config.model.pools import REGISTERED_MAX
from balancer.config.schema import addresses
from balancer.config.schema.scalars import shown
from balancer.disk.saved_json import decode
from balancer.fleet.keys import REGISTRATIONS

BACKENDS_MAX = REGISTERED_MAX
"""A pool uses at most this many registered backends. It uses the backends that registered first."""
KEYS_MAX, VALUE_MAX = REGISTRATIONS.most, REGISTRATIONS.size  # the first is for each pool
VERSION = 1
PROBLEMS_MAX = 20
"""At most this many problems are reported together. All further problems are only counted."""

_HTTP, _HTTPS, _UNIX = "http://", "https://", "unix:"


class _Value(msgspec.Struct, frozen=True):
    """A value in JSON. etcd's Go library writes the address as `Addr`. Fields of other programs are ignored."""

    address: str | None = None
    addr: str | None = msgspec.field(default=None, name="Addr")
    weight: Weight = 1
    max_connections: Annotated[int, msgspec.Meta(ge=1, le=10_000_000)] | None = None
    backup: bool = False


def name_of(prefix: bytes, key: bytes) -> str:
    """Return the name of the backend to which a key belongs. Raises ValueError with a description of the problem."""
    rest = key.removeprefix(prefix)
    if not rest:
        raise ValueError("the key ends with the prefix; what follows the prefix is the backend's name")
    try:
        return addresses.name(rest.decode())
    except UnicodeDecodeError:
        raise ValueError("the key is not UTF-8, so it cannot be a name") from None


def backend_of(name: str, value: bytes) -> Backend:
    """Return the backend with this name and value. The backend must pass the same checks as a backend in the
    configuration file.

    Raises ValueError with a description of the problem.
    """
    if value == UNVOUCHED:
        raise ValueError("it was written without a credential before a pool named its prefix; register it again")
    if len(value) > VALUE_MAX:
        raise ValueError(f"the value has {len(value):,} bytes; at most {VALUE_MAX:,} are allowed")
    try:
        text = value.decode().strip()
        given = msgspec.json.decode(text, type=_Value) if text.startswith("{") else _Value(address=text)
    except UnicodeDecodeError:
        raise ValueError("the value is not UTF-8; write host:port, or JSON with an address") from None
    except (msgspec.DecodeError, RecursionError) as error:
        problem = str(error)[:200]
        raise ValueError(f'{problem}; JSON looks like {{"address": "10.0.0.7:80", "weight": 3}}') from None
    address = given.addr if given.address is None else given.address
    if address is None:
        raise ValueError('the value has no address; write, for example, {"address": "10.0.0.7:80"}')
    entry = NewBackend(
        address=_without_scheme(address),
        name=name,
        weight=given.weight,
        max_connections=given.max_connections,
        backup=given.backup,
    )
    return entry.entry()


def _without_scheme(address: str) -> str:
    """Return host:port. `address` may be a URL."""
    if address.startswith(_UNIX):
        raise ValueError("a Unix socket is reached on its own machine only; write host:port")
    if address.startswith(_HTTPS):
        raise ValueError("the pool's setting `tls` decides about TLS; write host:port")
    if not address.startswith(_HTTP):
        return address
    place = address.removeprefix(_HTTP).removesuffix("/")
    if any(sign in place for sign in "/?#@"):
        raise ValueError(f"{shown(address)} is more than an address; write host:port")
    return place if ":" in place.rpartition("]")[2] else f"{place}:80"


class _Entry(NamedTuple):
    """The state of one key. `created` is its first revision.

    If the key has an invalid value, `wrong` is the value's hash.
    """

    created: int
    backend: Backend | None  # None if the key never had a valid value
    value: bytes  # the value from which `backend` was made
    wrong: int | None = None


class Registrations:
    """All keys below the prefix of one pool.

    If a key gets an invalid value, its previous backend stays. Each invalid value is reported once.
    """

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self.more = False
        """Whether keys were left out because of KEYS_MAX. If so, all keys must be read again after a deletion."""
        self._prefix = _encoded(prefix)
        self._entries: dict[bytes, _Entry] = {}
        self._backends: tuple[Backend, ...] | None = ()
        self._problems: dict[bytes, str] = {}
        self._further_problems = 0
        self._postponed: dict[bytes, KeyValue | None] = {}  # None stands for a deletion
        self._encoded: tuple[object, msgspec.Raw] = None, msgspec.Raw()  # with the `backends` that it was made from

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def backends(self) -> tuple[Backend, ...]:
        """The backends to use, in the order in which they registered. O(keys) after a change, otherwise O(1)."""
        if self._backends is None:
            self._backends = tuple(backend for _, backend in self._good()[:BACKENDS_MAX])
        return self._backends

    @property
    def wrong(self) -> int:
        """The number of keys that have an invalid value. O(keys)."""
        return sum(entry.wrong is not None for entry in self._entries.values())

    @property
    def left_out(self) -> int:
        """The number of known backends that are not used because of BACKENDS_MAX. O(keys)."""
        return max(0, sum(entry.backend is not None for entry in self._entries.values()) - BACKENDS_MAX)

    @property
    def has_problems(self) -> bool:
        return bool(self._problems)

    # ---- news from the cluster

    def put(self, found: KeyValue) -> bool:
        """Update the registrations after a key was written. Returns whether `backends` may have changed."""
        self._postponed.pop(found.key, None)
        before = self._entries.get(found.key)
        if before is None and len(self._entries) >= KEYS_MAX:
            self.more = True
            return False
        after = self._taken(found, before)
        self._entries[found.key] = after
        if before is not None and before.backend == after.backend and before.created == after.created:
            return False
        if before is None and after.backend is None:
            return False
        self._backends = None
        return True

    def delete(self, key: bytes) -> bool:
        """Update the registrations after `key` was deleted. Returns whether `backends` may have changed."""
        self._postponed.pop(key, None)
        gone = self._entries.pop(key, None)
        self._problems.pop(key, None)
        if gone is None or gone.backend is None:
            return False
        self._backends = None
        return True

    def replace(self, found: Iterable[KeyValue], revision: int = 0) -> bool:
        """Replace all keys by those at `revision`. Returns whether `backends` may have changed.

        A restore has lost the newest registrations, and brings ended ones back. The revision jumps in it, so changes of
        keys from before such a jump wait for `end_postponement`. Meanwhile programs register again, and leases end.
        """
        now = {one.key: one for one in found}
        recent = revision - JUMP_LEAST // 2 if self._entries else 0
        gone = {key: entry.created for key, entry in self._entries.items() if key not in now}
        postponed = {key: one for key, one in now.items() if one.mod_revision < recent}
        self._postponed = postponed | {key: None for key, created in gone.items() if created < recent}
        changed = [self.delete(key) for key in gone.keys() - self._postponed.keys()]
        self.more = False
        changed += [self.put(one) for key, one in now.items() if key not in postponed]
        return any(changed)

    @property
    def is_postponing(self) -> bool:
        return bool(self._postponed)

    def end_postponement(self) -> None:
        for key, found in list(self._postponed.items()):
            if found is None:
                self.delete(key)
            else:
                self.put(found)

    def take_problems(self) -> tuple[list[tuple[str, str]], int]:
        """Return the new problems as (key, text) pairs, and the number of further problems that are not listed."""
        problems = [(key.decode("utf-8", "backslashreplace"), text) for key, text in self._problems.items()]
        further, self._further_problems = self._further_problems, 0
        self._problems.clear()
        return problems, further

    # ---- entries

    def _taken(self, found: KeyValue, before: _Entry | None) -> _Entry:
        if before is not None and before.created != found.create_revision:
            before = None  # The key was deleted and created again, so this is a new registration.
        if before is not None and before.backend is not None and before.value == found.value:
            self._problems.pop(found.key, None)
            return before._replace(wrong=None)
        try:
            backend = backend_of(name_of(self._prefix, found.key), found.value)
        except ValueError as error:
            wrong = hash(found.value)
            if before is None or before.wrong != wrong:
                self._add_problem(found.key, str(error))
            if before is None:
                return _Entry(found.create_revision, None, b"", wrong)
            return before._replace(wrong=wrong)
        self._problems.pop(found.key, None)
        return _Entry(found.create_revision, backend, found.value)

    def _add_problem(self, key: bytes, problem: str) -> None:
        if key in self._problems or len(self._problems) < PROBLEMS_MAX:
            self._problems[key] = problem
        else:
            self._further_problems += 1

    def _good(self) -> list[tuple[bytes, Backend]]:
        """Return the keys with their backends, in the order in which they registered."""
        order = sorted((entry.created, key) for key, entry in self._entries.items() if entry.backend is not None)
        found = ((key, self._entries[key].backend) for _, key in order)
        return [(key, backend) for key, backend in found if backend is not None]

    # ---- data for the next start

    def to_saved(self) -> SavedPool:
        """Return the backends to use, in the form in which they are saved. O(keys)."""
        keys = [key for key, _ in self._good()[:BACKENDS_MAX]]
        return SavedPool(
            prefix=self.prefix,
            keys=tuple(
                SavedKey(key.removeprefix(self._prefix).decode(), entry.value.decode(), entry.created)
                for key in keys
                for entry in [self._entries[key]]
            ),
        )

    def encoded(self) -> msgspec.Raw:
        """Return `to_saved` as JSON. O(keys) after a change, otherwise O(1)."""
        if self._encoded[0] is not self.backends:
            self._encoded = self.backends, msgspec.Raw(msgspec.json.encode(self.to_saved()))
        return self._encoded[1]

    @classmethod
    def from_saved(cls, saved: SavedPool) -> Registrations:
        """Create the registrations from the result of `to_saved`. Leave out entries that have become invalid."""
        made = cls(saved.prefix)
        made.replace(
            KeyValue(key=_encoded(saved.prefix + one.name), value=_encoded(one.value), create_revision=one.created)
            for one in saved.keys
        )
        return made


class SavedKey(msgspec.Struct, frozen=True, array_like=True):
    """A key without its prefix, its value, and the revision at which it was created."""

    name: str
    value: str
    created: int


class SavedPool(msgspec.Struct, frozen=True, kw_only=True):
    prefix: str
    keys: tuple[SavedKey, ...] = ()


class _Saved(msgspec.Struct, frozen=True, kw_only=True):
    version: int
    pools: dict[str, SavedPool]


def _encoded(text: str) -> bytes:
    # The prefix in a file may contain characters that UTF-8 does not allow.
    return text.encode("utf-8", "surrogatepass")


def to_bytes(pools: Mapping[str, Registrations]) -> bytes:
    saved = {"version": VERSION, "pools": {name: known.encoded() for name, known in pools.items()}}
    return msgspec.json.encode(saved) + b"\n"


def from_bytes(data: bytes) -> dict[str, Registrations]:
    """Decode the registrations of each pool from `data`, which is a result of `to_bytes`."""
    saved = decode(data, _Saved, VERSION)
    return {name: Registrations.from_saved(pool) for name, pool in saved.pools.items()}
