"""A stop tells the next start which sticky servers have no backlog, so that their silence counts as a freeze."""

import json

import pytest

from balancer import clock
from balancer.daemon.succession import Succession
from tests.support.virtual.backends import SILENT
from tests.support.virtual.daemon import virtual_daemon
from tests.support.virtual.logged_in import ip, log_in, run_servers, site

POOL = {"backends": [ip(1), ip(2)], "sticky": "cookie", "health_check": "/healthz"}
SITE = site(app=POOL, second=POOL | {"backends": [ip(1)]})


def log_in_and_stop(folder, *, target=None, leaves=False):
    """Return a user of the first server."""
    with virtual_daemon(folder) as virtual:
        run_servers(virtual)
        virtual.start(SITE)
        virtual.advance(10)
        user = log_in(virtual)[0]
        if target is not None:
            virtual.backend(ip(1)).reply = SILENT
            call = virtual.begin(target)
            if leaves:
                call.leave()
        virtual.run(Succession(virtual.components).save_for_next_start())
    return user


def server_after_a_silent_start(folder, user, pause=0):
    history = folder / "state/session-history.json"
    saved = json.loads(history.read_text())
    with virtual_daemon(folder) as virtual:
        saved["stop"]["at"] = clock.wall() - pause  # each virtual daemon has its own clock
        history.write_text(json.dumps(saved))
        run_servers(virtual)
        virtual.backend(ip(1)).check_reply = SILENT
        virtual.start(SITE)
        virtual.advance(30)
        return user.visit(virtual)


@pytest.mark.parametrize(("pause", "server"), [(0, 2), (55, 2), (65, 1), (-65, 1)])
def test_only_a_recent_stop_rules_out_a_backlog(tmp_path, pause, server):
    user = log_in_and_stop(tmp_path)
    assert server_after_a_silent_start(tmp_path, user, pause) == server


@pytest.mark.parametrize("leaves", [False, True], ids=["open", "left"])
def test_a_request_may_be_a_backlog_also_in_another_pool(tmp_path, leaves):
    user = log_in_and_stop(tmp_path, target="/second", leaves=leaves)
    assert server_after_a_silent_start(tmp_path, user) == 1
