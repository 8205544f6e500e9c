"""The fingerprint of a configuration: a short hash that is equal at balancers with the same routes and pools.

It also covers the rules that listeners apply to requests. It leaves out what belongs to one machine, such as the
addresses of listeners. Keys with their default value are left out too, so a release with a new key gives the same hash.

Invariant: no value that may be a password or token enters the hash. Otherwise, a reader could test guesses offline.
"""

import hashlib
import json
import posixpath
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from typing import Any, Final

import msgspec

from balancer.config import model
from balancer.config.model import network_lists
from balancer.config.model.pools import Rollout
from balancer.config.model.tokens import Oidc, Provider

LENGTH: Final = 12
type _Part = model.Listener | model.Route | model.Pool
type _Key = tuple[type, str]  # the kind and name of a part


def _omit(_value: object) -> None:
    return None


def _tls_rules(tls: model.ListenerTls) -> list[object]:
    return [tls.passthrough, tls.client_ca and tls.client_auth]


def _file_names(paths: Mapping[str, str | None]) -> dict[str, str | None]:
    return {key: path and posixpath.basename(path) for key, path in paths.items()}


def _networks(entries: tuple[str, ...]) -> list[str]:
    return [posixpath.basename(each) if network_lists.is_file(each) else each for each in entries]


def _header_names(edits: model.HeaderEdits) -> list[list[str]]:
    return [sorted(names) for names in (edits.set, edits.add, edits.default, edits.remove)]


def _user_names(lines: tuple[str, ...]) -> list[str]:
    return sorted(line.partition(":")[0] for line in lines)


def _without_query(target: str) -> str:
    return target.partition("?")[0]


# Each row has a function, and the fields whose values it reduces to what may enter the hash.
_REDUCTIONS: Final[tuple[tuple[Callable[[Any], object], Mapping[type, str]], ...]] = (
    # These differ between machines that are alike.
    (_omit, {model.Listener: "name bind http3 access_log", model.Route: "access_log", model.Backend: "uid"}),
    (_omit, {model.Pool: "version", Rollout: "version", model.BackendsFrom: "secret_files"}),
    (_omit, {model.Pool: "was", model.Backend: "was"}),
    (bool, {model.Listener: "redirect_to_https"}),
    (_tls_rules, {model.Listener: "tls"}),
    # A relative path was joined to the directory of its configuration file, so only its last part counts.
    (posixpath.basename, {model.FilesAction: "root fallback_root", model.Function: "file interpreter"}),
    (posixpath.basename, {model.BasicAuth: "file", model.PoolTls: "ca cert key", model.Sticky: "secret_file"}),
    (posixpath.basename, {Provider: "keys_file ca token_file", Oidc: "client_secret_file secret_file"}),
    (posixpath.basename, {model.KubernetesService: "kubeconfig", model.Backend: "path"}),
    (_file_names, {model.Route: "internal_files", model.ErrorPages: "pages"}),
    (_networks, {model.Listener: "allow deny trusted_proxies proxy_protocol", model.Route: "allow deny"}),
    (_networks, {model.Match: "client"}),
    # These may have secrets. Of a mapping, `sorted` keeps only the keys.
    (sorted, {model.Match: "headers headers_regex query query_regex cookies cookies_regex values values_regex"}),
    (sorted, {model.HealthCheck: "headers", model.Function: "values", model.FastCgi: "params", Oidc: "parameters"}),
    (bool, {model.HealthCheck: "body send send_hex", Oidc: "client_secret", model.LookupTable: "default"}),
    (len, {model.LookupTable: "values below patterns"}),
    (_header_names, {model.RouteHeaders: "request", model.ForwardAuth: "headers"}),
    (_user_names, {model.BasicAuth: "users"}),
    (_without_query, {model.HealthCheck: "path", model.ForwardAuth: "path", model.Rewrite: "to"}),
    (_without_query, {Provider: "keys_url discovery_url"}),
)


class Fingerprints:
    """Computes the fingerprints of successive configurations. `latest` is the last result."""

    def __init__(self) -> None:
        self.latest = ""
        self._hashes: dict[_Key, tuple[_Part, str]] = {}

    def compute(self, config: model.Config) -> Iterator[None]:
        """Set `latest`. Yields after each listener, route and pool that differs from the last configuration."""
        hashes = {}
        by_kind: dict[type, list[str]] = {model.Listener: [], model.Route: [], model.Pool: []}
        parts: tuple[_Part, ...] = (*config.listeners, *config.routes, *config.pools)
        for part in parts:
            key = (type(part), part.name)
            before, digest = self._hashes.get(key, (None, ""))
            # A reload makes all objects anew, and comparing them is far cheaper than hashing them.
            if before is not part and before != part:
                digest = _hash_of(_in_order(_without_defaults_of_first(part)), {})
                yield
            hashes[key] = (part, digest)
            by_kind[type(part)].append(digest)
        listeners = sorted(set(by_kind[model.Listener]))
        routes = by_kind[model.Route]
        pools = sorted(by_kind[model.Pool])
        self._hashes = hashes
        self.latest = _sha256([listeners, routes, pools])[:LENGTH]


def _without_defaults_of_first(part: _Part) -> _Part:
    """These defaults differ between releases, so the hash has those of the first one."""
    if not isinstance(part, model.Pool) or not part.has_detection_of_first:
        return part
    detection = model.OutlierDetection(mode="observe")
    return msgspec.structs.replace(part, outlier_detection=detection, has_detection_of_first=False)


def _in_order(part: _Part) -> _Part:
    """Sort the backends of a pool if their order has no effect. Balancers may have found them in different orders."""
    if not isinstance(part, model.Pool) or part.strategy == "first" or part.ordered_backups:
        return part
    return msgspec.structs.replace(part, backends=tuple(sorted(part.backends, key=lambda backend: backend.name)))


def _hash_of(struct: msgspec.Struct, seen: dict[int, str]) -> str:
    """`seen` has the hashes by `id`, because nested named conditions can repeat a part exponentially often."""
    if id(struct) not in seen:
        content = {}
        for name, default, reduce in _fields_of(type(struct)):
            value = getattr(struct, name)
            if value != default:
                content[name] = _plain(value, seen) if reduce is None or value is None else reduce(value)
        seen[id(struct)] = _sha256([type(struct).__name__, content])
    return seen[id(struct)]


def _plain(value: object, seen: dict[int, str]) -> object:
    if isinstance(value, msgspec.Struct):
        return _hash_of(value, seen)
    if isinstance(value, tuple):
        return [_plain(each, seen) for each in value]
    if isinstance(value, dict):
        return {str(key): _plain(each, seen) for key, each in value.items()}
    if isinstance(value, float) and value.is_integer():
        return int(value)  # a field of this type may also hold an integer
    return value


@cache
def _fields_of(kind: type[msgspec.Struct]) -> list[tuple[str, object, Callable[[Any], object] | None]]:
    """Return the name, default and reduction of each field that enters the hash."""
    reductions = {name: reduce for reduce, names in _REDUCTIONS for name in names.get(kind, "").split()}
    fields = []
    for field in msgspec.structs.fields(kind):
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        if reductions.get(field.name) is not _omit:
            fields.append((field.name, default, reductions.get(field.name)))
    return fields


def _sha256(content: object) -> str:
    return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()
