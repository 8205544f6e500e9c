"""`/readyz` fails while all workers are frozen, and only then."""

from pathlib import Path

import pytest

from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.pausing import pause, resume
from tests.support.daemons.queries import PATIENCE, configuration, get

pytestmark = pytest.mark.ci


def test_readiness_fails_while_no_worker_answers(tmp_path: Path) -> None:
    with Daemon(configuration(workers=2), tmp_path) as daemon:

        def fails_for_silence() -> bool:
            status, body = get(daemon.admin_address, "/readyz")
            return status == 503 and b"no worker answers" in body

        first, second = daemon.workers().values()
        pause(first)
        pause(second)
        assert wait_until(fails_for_silence, PATIENCE)
        resume(second)
        assert wait_until(lambda: get(daemon.admin_address, "/readyz")[0] == 200, PATIENCE)
        resume(first)
