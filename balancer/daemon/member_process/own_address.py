"""Saves the address that a member has found for itself, for a start at which DNS or the network is down."""

from contextlib import suppress
from pathlib import Path

from balancer.config.model import EmbeddedCluster
from balancer.config.schema.addresses import backend_address
from balancer.disk.atomic_file import replacing

_FILE = "address"  # in the data directory


def save(cluster: EmbeddedCluster) -> None:
    """Call this only when the member serves."""
    address = cluster.members[cluster.name]
    if not cluster.automatic or load(cluster.data_dir) == address:
        return
    path = Path(cluster.data_dir, _FILE)
    with suppress(OSError), replacing(path, durable=False, temporary=f"{path}.new") as file:
        file.write(f"{address}\n".encode())


def load(data_dir: str) -> str | None:
    try:
        address = Path(data_dir, _FILE).read_text(encoding="ascii").strip()
        backend_address(address)
    except OSError, ValueError:
        return None
    return address
