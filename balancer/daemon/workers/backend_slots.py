"""Makes the workers' list of backends: one entry for each address, with its slot in the shared memory."""

import socket
from collections.abc import Mapping

import msgspec

from balancer.config.model import Backend, Config, ResolvedBackend
from balancer.config.renames import NO_RENAMES, Renames
from balancer.daemon.workers.shared_memory import Identity, SlotAllocator

type Address = tuple[str, int, str]  # (ip, port, "") or ("", 0, path of a Unix socket), as in ResolvedBackend.address


class Resolution(msgspec.Struct, frozen=True):
    """The addresses of every backend, by pool and backend name.

    - `names`: all host names that were looked up. The value is "", or the reason why the name has no address.
    - `version`: the value of `BackendNames.version` for these addresses. It changes whenever a name gets other
      addresses.
    - `left_out`: for each backend, the number of its addresses that did not fit into the shared memory.
    - `pools`: the names of each pool that has some. The value says whether the name comes from an SRV record.
    """

    addresses: dict[tuple[str, str], tuple[Address, ...]]
    names: Mapping[str, str] = msgspec.field(default_factory=dict)
    version: int = 0
    left_out: Mapping[tuple[str, str], int] = msgspec.field(default_factory=dict)
    pools: Mapping[str, Mapping[str, bool]] = msgspec.field(default_factory=dict)


def with_slots(
    config: Config, resolution: Resolution, slots: SlotAllocator, generation: int, renames: Renames = NO_RENAMES
) -> tuple[ResolvedBackend, ...]:
    """Return the backends in the form for workers: one object for each address, with its slot. A renamed backend
    keeps its slot, and so everything that is stored by slot.
    """
    rows: list[tuple[str, Backend, Address]] = [
        (pool.name, backend, address)
        for pool in config.pools
        for backend in pool.backends
        for address in resolution.addresses[pool.name, backend.name]
    ]
    identities: list[Identity] = [(pool, backend.name, address) for pool, backend, address in rows]
    numbers = slots.take(generation, identities, renames.servers)
    return tuple(
        ResolvedBackend(
            pool=pool,
            name=backend.name,
            # The final dot has a meaning only in DNS. The name is sent without it in the Host header and in TLS.
            host=backend.host.removesuffix("."),
            address=address,
            slot=slot,
            weight=backend.weight,
            max_connections=backend.max_connections,
        )
        for (pool, backend, address), slot in zip(rows, numbers, strict=True)
    )


def is_name(backend: Backend) -> bool:
    """Whether the backend's host is a name that needs a lookup."""
    host = backend.host
    if not host or ":" in host:
        return False
    if not host[-1:].isdigit():
        return True
    try:
        # This is ten times as fast as the module ipaddress, and there may be 10,000 backends.
        socket.inet_pton(socket.AF_INET, host)
    except OSError:
        return True
    return False
