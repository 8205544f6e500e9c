"""Upgrades in which the supervisor in charge has a problem."""

import asyncio
import errno
import os
from pathlib import Path

import pytest

from balancer.daemon.handover import upgrade
from balancer.daemon.handover.keeper_link import KeeperLink
from balancer.daemon.privileges.runtime_dir import RuntimeDir
from balancer.daemon.workers.ticket_secret import SharedTicketSecret


def test_an_upgrade_without_free_descriptors_fails_with_the_reason(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_pair() -> None:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    async def attempt() -> None:
        await upgrade.Successor(KeeperLink(None)).hand_over(
            (), (), runtime, tuple, SharedTicketSecret(tuple), state=runtime.path
        )

    monkeypatch.setattr(upgrade, "pair", no_pair)
    runtime = RuntimeDir.take(tmp_path / "run")
    with pytest.raises(upgrade.UpgradeFailedError, match="Too many open files"):
        asyncio.run(attempt())
    runtime.close()
