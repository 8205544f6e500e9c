"""Replaces `srv:NAME` in the configuration by the servers in the SRV records (RFC 2782). No I/O.

A record is text in the format of zone files: priority, weight, port and target, such as "10 5 8080 app1.example.com.".
"""

from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import NamedTuple

import msgspec

from balancer.config.model import SERVICE, Backend, Config, Pool
from balancer.config.schema.addresses import backend_address

TARGETS_MAX = 1000
"""The maximum number of servers of one `srv:NAME`. The limit for registered backends in a pool is the same."""
WEIGHT_MAX = 65535
NAME_MAX = 128  # bytes; names in the configuration file have this limit, too


class Target(NamedTuple):
    """One SRV record. The servers with the lowest priority value serve, and the others are backups."""

    priority: int
    weight: int
    port: int
    host: str


def target(record: str) -> Target:
    """Parse a record. Raises ValueError if the target is not a host name or the port is 0."""
    priority, weight, port, host = record.split()
    name, number = backend_address(f"{host}:{port}")
    return Target(int(priority), int(weight), number, name)


def expanded(config: Config, records: Mapping[str, Iterable[str]]) -> Config:
    """Replace each `srv:NAME` by one backend per record. A `srv:NAME` without records stays. O(backends)."""
    if not any(backend.service for pool in config.pools for backend in pool.backends):
        return config
    return msgspec.structs.replace(config, pools=tuple(_expanded(pool, records) for pool in config.pools))


def _expanded(pool: Pool, records: Mapping[str, Iterable[str]]) -> Pool:
    found: dict[str, Backend] = {backend.name: backend for backend in pool.backends if not backend.service}
    backends: list[Backend] = []
    for backend in pool.backends:
        targets = sorted(target(record) for record in records.get(SERVICE + backend.service, ()))
        if not backend.service or not targets:
            backends.append(backend)
            continue
        for each in targets[:TARGETS_MAX]:
            made = _backend(backend, each, backup=each.priority > targets[0].priority)
            # A server with this name is already in the pool: from the file, or from another SRV name.
            if found.setdefault(made.name, made) is made:
                backends.append(made)
    return msgspec.structs.replace(pool, backends=tuple(backends))


def _backend(entry: Backend, record: Target, *, backup: bool) -> Backend:
    """Create the backend for one record. Its settings come from `entry`, which is the `srv:NAME` backend in the file.

    A record with weight 0 gets a weight above 0, because 0 means "very seldom" in a record, but "never" in the file.
    """
    return Backend(
        name=_name(f"{record.host.removesuffix('.')}:{record.port}"),
        host=record.host,
        port=record.port,
        service=entry.service,
        weight=min(entry.weight * max(record.weight, 1), WEIGHT_MAX),
        max_connections=entry.max_connections,
        backup=entry.backup or backup,
        check_port=entry.check_port,
    )


def _name(text: str) -> str:
    """Return `text` as a valid name for a backend. If it is too long, a hash replaces its end."""
    if len(text) <= NAME_MAX:
        return text
    return f"{text[: NAME_MAX - 17]}-{blake2b(text.encode(), digest_size=8).hexdigest()}"
