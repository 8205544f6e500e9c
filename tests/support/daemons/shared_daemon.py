"""One daemon for many tests, since a start costs as much processor time as hundreds of requests.

Each test calls `begin` with its own configuration and gets the daemon as if it had just started with it.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.support.daemons.daemon import Daemon, as_yaml, wait_until
from tests.support.daemons.queries import PATIENCE, get
from tests.support.daemons.reloads import by_request

_OF_A_BACKEND = re.compile(rb'^(?!balancer_problem).*backend="', re.MULTILINE)
_CLEANUP_SECONDS = 6.0  # a deleted backend keeps its counters for a last scrape, so a new daemon is quicker
_NOTHING: dict[str, Any] = {
    "listeners": {"web": {"bind": "127.0.0.1:0"}},
    "routes": [{"name": "nothing", "respond": {"status": 204}}],
}


class SharedDaemon:
    """Starts a daemon when there is none: at first, and after a test that ended or broke it."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._starts = 0
        self._daemon: Daemon | None = None

    def begin(self, configuration: Mapping[str, Any]) -> Daemon:
        """The daemon with this configuration. No earlier backend, live change or log event is left."""
        daemon = self._daemon
        if daemon is None or daemon.process.poll() is not None or not _reloaded(daemon, configuration):
            self.close()
            self._starts += 1
            folder = self._folder / str(self._starts)
            folder.mkdir()
            daemon = self._daemon = Daemon(configuration, folder)
        daemon.forget()
        return daemon

    def close(self) -> None:
        """End it."""
        if self._daemon is not None:
            self._daemon.kill()


@contextmanager
def shared_daemon(folder: Path) -> Iterator[SharedDaemon]:
    """For a fixture of a module."""
    shared = SharedDaemon(folder)
    try:
        yield shared
    finally:
        shared.close()


def _reloaded(daemon: Daemon, configuration: Mapping[str, Any]) -> bool:
    """Reload by way of a configuration without backends; whether the daemon accepted both."""
    workers = configuration.get("workers")
    return (
        _accepted(daemon, {**_NOTHING, "workers": workers or 1})
        and wait_until(lambda: not _OF_A_BACKEND.search(get(daemon.admin_address, "/metrics")[1]), _CLEANUP_SECONDS)
        and b"\nbalancer_problems{" not in get(daemon.admin_address, "/metrics")[1]  # a problem outlasts a reload
        and _accepted(daemon, configuration)
        and wait_until(lambda: workers in (None, len(daemon.worker_processes())), PATIENCE)
        and wait_until(lambda: get(daemon.admin_address, "/readyz")[0] == 200, PATIENCE)
    )


def _accepted(daemon: Daemon, configuration: Mapping[str, Any]) -> bool:
    new = daemon.config_path.with_suffix(".new")
    new.write_text(daemon.with_defaults(as_yaml(configuration)))
    new.replace(daemon.config_path)
    daemon.forget()
    if not by_request(daemon, "?discard_live=1").ok:
        return False
    kept = {name: urls for name, urls in daemon.listening.items() if name in configuration["listeners"]}
    for event in daemon.events("listener.opened"):
        kept.setdefault(event["listener"], []).insert(0, event["address"])
    daemon.listening = kept
    return True
