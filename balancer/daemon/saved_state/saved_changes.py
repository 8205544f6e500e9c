"""The saved form of the live changes. `old_formats` reads earlier versions."""

import msgspec

from balancer.admin.changes import WEIGHT_MAX
from balancer.config import model
from balancer.config.model.containers import SUFFIX
from balancer.config.renames import Address, Hosts, Inventory, Renames, find_renames, inventory_of
from balancer.daemon.overrides.backend_change import LiveChange
from balancer.daemon.overrides.deployed import Deployed
from balancer.daemon.overrides.deployment import Deployment
from balancer.daemon.overrides.live_changes import LiveChanges
from balancer.daemon.saved_state.saved_json import UnreadableJsonError, decode

VERSION = 2
_NO_INVENTORY = msgspec.Raw()


class _Added(msgspec.Struct, frozen=True):
    pool: str
    entry: model.Backend


class _Saved(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    version: int
    changes: tuple[LiveChange, ...]
    added: tuple[_Added, ...]
    deployments: tuple[Deployment, ...] = ()
    deployed: tuple[Deployed, ...] = ()
    addresses: dict[str, tuple[Address, ...]] = {}
    inventory: msgspec.Raw = _NO_INVENTORY


class _SavedInventory(msgspec.Struct, frozen=True):
    inventory: Inventory | None = None


def to_bytes(live: LiveChanges, inventory: bytes | None = None) -> bytes:
    """The inventory of the file is saved too, because the file may be edited before the next start."""
    saved = _Saved(
        version=VERSION,
        changes=tuple(live.changes.values()),
        added=tuple(_Added(pool, entry) for (pool, _), entry in live.added.items()),
        deployments=tuple(live.deployments.values()),
        deployed=tuple(live.deployed.values()),
        addresses={pool: live.addresses[pool] for pool, _ in live.changes if pool in live.addresses},
        inventory=msgspec.Raw(inventory) if live and inventory else _NO_INVENTORY,
    )
    return msgspec.json.encode(saved) + b"\n"


def from_bytes(data: bytes, version: int = VERSION) -> LiveChanges:
    """Raises UnreadableJsonError. Call `carried_to` next."""
    saved = decode(data, _Saved, version)
    if not all(0 <= each.entry.weight <= WEIGHT_MAX for each in saved.changes + saved.added):
        raise UnreadableJsonError(f"a weight is not within 0 to {WEIGHT_MAX}")
    return LiveChanges(
        deployed={each.pool: each for each in saved.deployed},
        added={(each.pool, each.entry.name): each.entry for each in saved.added},
        changes={(each.pool, each.entry.name): each for each in saved.changes},
        deployments={each.pool: each for each in saved.deployments},
        addresses=saved.addresses,
        inventory=decode(data, _SavedInventory, version).inventory,
    )


def renames_since(saved: Inventory, file: model.Config, extended: model.Config, hosts: Hosts) -> Renames:
    """Find the renames since `saved`. `extended` is `file` with the backends of its sources. O(backends)."""
    written = [server for server in inventory_of(file).servers if not server[0].endswith(SUFFIX)]
    # Meanwhile, a source may have given a saved address to another server. So its new backends inherit nothing.
    known = {server[1:] for server in saved.servers + written}
    present = inventory_of(extended)
    servers = [server for server in present.servers if server[1:] in known]
    return find_renames(saved, Inventory(servers, present.purposes), hosts)
