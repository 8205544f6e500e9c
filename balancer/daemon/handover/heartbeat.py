"""A supervisor's side of its own replacement: it shows the keeper that it runs, and leaves its sockets there."""

from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from balancer.admin.tokens import Tokens
from balancer.config.model import Config
from balancer.config.reading.files import Texts
from balancer.daemon.handover import held_sockets
from balancer.daemon.handover.keeper import START_PATIENCE
from balancer.daemon.handover.keeper_link import KeeperLink
from balancer.daemon.workers.listening_sockets import ListeningSockets
from balancer.transport.scheduling.ticks import sleep_about

EVERY: Final = 1.0
PATIENCE: Final = 15  # seconds; a slow disk or a hanging fork server can block the supervisor for several
PATIENCE_WITH_ROLES: Final = 4  # meanwhile, workers may write to a former primary


class Contents(NamedTuple):
    """What the daemon has read from the files that its configuration names. These may be gone after a crash."""

    files: dict[str, bytes]
    tokens: Tokens


class Heartbeat:
    """`config()` returns the configuration in use, which was loaded from `texts`."""

    def __init__(
        self,
        keeper: KeeperLink,
        listeners: ListeningSockets,
        admin: ListeningSockets,
        config: Callable[[], Config],
        texts: Texts,
        *,
        contents: Callable[[], Contents],
    ) -> None:
        self._keeper = keeper
        self._listeners = listeners
        self._admin = admin
        self._config = config
        self._texts = texts
        self._contents = contents
        self._held: Contents | None = None  # None if the keeper's copy is outdated
        self._patience = START_PATIENCE
        self._is_in_charge = False
        # At once, because the keeper's copy keeps a removed address open.
        listeners.on_change = listeners.http3.on_change = self._update

    def take_charge(self) -> None:
        """From now on, the keeper replaces this supervisor if it ends."""
        self._is_in_charge = True
        self._update()

    def keep_texts(self, texts: Texts) -> None:
        """Call this after a reload."""
        if texts != self._texts:
            self._texts = texts
            self._update()

    def resign(self) -> None:
        self._is_in_charge = False

    async def run(self) -> None:
        try:
            while True:
                if self._is_in_charge and self._held != self._contents():
                    self._update()
                self._keeper.beat(self._patience)
                await sleep_about(EVERY)
        finally:
            self._keeper.beat(patience=0)  # the end of the process may wait for a reader of the log

    def _update(self) -> None:
        if not self._is_in_charge:
            return
        has_roles = any(pool.health_check and pool.health_check.role for pool in self._config().pools)
        self._patience = PATIENCE_WITH_ROLES if has_roles else PATIENCE
        self._keeper.beat(self._patience)
        self._held = None
        contents = self._contents()
        packing = held_sockets.packed(self._listeners, self._admin, self._texts, contents.files, contents.tokens)
        # Descriptors may be short, or the keeper paused. Each heartbeat then tries again.
        with suppress(OSError), packing as (descriptors, listening):
            self._keeper.hold(descriptors, listening)
            self._held = contents
