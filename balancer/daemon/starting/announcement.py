"""Makes the addresses of a started daemon known: to scripts on standard output, and to commands in its folder."""

import os
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

from balancer.config.model import Config
from balancer.daemon.privileges.daemon_record import DaemonRecord
from balancer.daemon.privileges.runtime_dir import ADMIN_URL, RuntimeDir
from balancer.daemon.saved_state import given_path
from balancer.telemetry import events
from balancer.telemetry.logs import get_logger

log = get_logger()


def print_addresses(listeners: Iterable[tuple[str, str]], member: str | None, own: Sequence[tuple[str, str]]) -> int:
    """Print all URLs, and return the number of those of listeners and the member.

    `own` has the names and URLs of the supervisor's servers. The admin address comes last, because scripts wait for it.
    """
    lines = [f"listening {listener} {url}" for listener, url in listeners]
    if member is not None:
        lines.append(f"coordination {member}")
    metrics = [f"metrics {url}" for name, url in own if name == "metrics"]
    _, admin = own[0]
    sys.stdout.write("\n".join([*lines, *metrics, f"admin {admin}", ""]))
    return len(lines)


def tell_commands(runtime: RuntimeDir, url: str, config_path: str, config: Config, state: Path) -> None:
    admin, coordination = config.admin, config.coordination
    cluster_token = None if admin.token_file or coordination is None else coordination.token_file
    token_files = tuple(os.path.abspath(path) for path in (admin.token_file, admin.read_token_file) if path)
    record = DaemonRecord(
        url,
        given_path.find(config_path, os.environ),
        token_files,
        os.path.abspath(state),
        cluster_token=os.path.abspath(cluster_token) if cluster_token else "",
        runtime_dir=os.path.abspath(runtime.path),
    )
    runtime.write(ADMIN_URL, f"{url}\n")
    try:
        record.hold()
        record.save(runtime.path)
    except (OSError, UnicodeEncodeError) as error:  # an upgrade must also succeed on a full disk
        log.warning(events.RECORD_NOT_SAVED, path=str(runtime.path), error=str(error))
