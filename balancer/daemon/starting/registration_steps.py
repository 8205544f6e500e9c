"""The step before an upgrade from a release in which every local program could register a backend.

That release did not record who wrote a key. So the operator confirms that each program has its credential. Root's
`balancer cluster register` of that release sends none either, and could not register again after losing its lease.
"""

import asyncio
import os
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from balancer.client.coordination import Coordination
from balancer.client.login import WITHOUT_USER
from balancer.client.tls import Tls
from balancer.cluster.store.errors import CoordinationError
from balancer.config.model import Bind, Config, EmbeddedCluster
from balancer.daemon.privileges.runtime_dir import REGISTERED_BACKENDS
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.keys import NODES
from balancer.fleet.registered.registrations import from_bytes
from balancer.transport.api.connection_names import plain_ip

CONFIRMATION: Final = "registrars-have-credentials"  # a file in the state directory
_LISTED: Final = 3
_ASK_WITHIN: Final = 2.0


def registration_steps(config: Config, runtime: Path, state: Path) -> Iterator[str]:
    cluster = None if config.coordination is None else config.coordination.embedded
    if cluster is None or cluster.insecure or os.path.exists(state / CONFIRMATION):
        return
    keys = sorted(_registered_keys(config, runtime))
    if not keys or asyncio.run(_has_users(cluster)):
        return
    listed = ", ".join(keys[:_LISTED]) + (f" and {len(keys) - _LISTED:,} more" if len(keys) > _LISTED else "")
    if cluster.token_file is not None:
        credential = "`balancer cluster credentials FILE NAME --may register`"
    elif cluster.tls is not None:
        credential = "`balancer cluster certificates FILE --client NAME --may register`"
    else:
        credential = "the admin token, as the password of the user root"
    yield (
        f"registering a backend will need a credential, and these may have been registered without one: {listed}. "
        f"Give each program {credential}; root's `balancer cluster register` on a member's machine needs only a "
        "restart right after the upgrade. "
        f"Then confirm with `touch {shlex.quote(str(state / CONFIRMATION))}`. Or accept everybody, with "
        "`insecure: true` in `coordination.embedded`"
    )


def _registered_keys(config: Config, runtime: Path) -> set[str]:
    prefixes = {pool.backends_from.prefix for pool in config.pools if pool.backends_from is not None}
    try:
        pools = from_bytes((runtime / REGISTERED_BACKENDS).read_bytes()).values()
    except FileNotFoundError:
        return set()
    except OSError, UnreadableJsonError:
        return {f"{prefix}*" for prefix in prefixes if prefix}
    return {pool.prefix + backend.name for pool in pools if pool.prefix in prefixes for backend in pool.backends}


async def _has_users(cluster: EmbeddedCluster) -> bool:
    """Ask the running member. Without an answer, the step is asked for."""
    address = cluster.client
    if plain_ip(address.host).is_unspecified:
        address = Bind(host="::1" if ":" in address.host else "127.0.0.1", port=address.port)
    tls = None if cluster.tls is None else Tls(ca=cluster.tls.ca, cert=cluster.tls.cert, key=cluster.tls.key)
    url = f"{'http' if tls is None else 'https'}://{address.text}"
    try:
        async with Coordination(url, tls=tls, timeout=_ASK_WITHIN, environ={}) as client:
            await client.get_prefix(NODES.prefix, serializable=True, keys_only=True)
    except CoordinationError as error:
        return error.message == WITHOUT_USER
    return False
