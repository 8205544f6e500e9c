"""Finds the logs and sockets that root created for foreign parts up to 0.10.0, and that `user` cannot create.

They are open, so an upgrade alone would work. The next rotation or restart would not.
"""

import os
from collections.abc import Iterator
from pathlib import Path

from balancer.config.model import Config
from balancer.config.model.effective_access_log import NO_FILES, log_places
from balancer.telemetry.log_probe import probe


def steps_for_paths(config: Config) -> Iterator[str]:
    """Call this as `user`."""
    user = config.root_paths.user
    if user is None:
        return
    places = {path: "the access log" for path in log_places(config) if path not in NO_FILES}
    places |= {bind.path: "the socket" for listener in config.listeners for bind in listener.bind if bind.path}
    for path, what in places.items():
        if path not in config.root_paths.to_create and probe(path, _needs_root):
            yield (
                f"root no longer creates {what} {path}, because this machine's own files do not name it; "
                f"let user {user} write to {os.path.dirname(path)}, or first move it to a directory of {user}"
            )


def _needs_root(path: str) -> bool:
    """Root has never created a link, a pipe or a device, such as /dev/stderr."""
    is_special = os.path.islink(path) or (os.path.exists(path) and not (os.path.isfile(path) or Path(path).is_socket()))
    return not is_special and not os.access(os.path.dirname(path), os.W_OK | os.X_OK)
