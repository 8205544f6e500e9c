"""Balancers that have missed a `deploy --cluster` catch up, with real daemons and a real etcd."""

import base64
import http.client
import shutil
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.integration.coordination.test_cluster_changes import TOKEN, command, done, served, shown
from tests.support.clients.steady_load import SteadyLoad
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.cluster.three_balancers import PATIENCE, Three, ask, members_of
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.pausing import pause, resume
from tests.support.daemons.scripted import Origin, ok

pytestmark = [pytest.mark.ci, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]

KEY = base64.b64encode(b"/balancer/decisions/deployment/web/").decode()


class Site:
    """Three balancers, whose files name release `a` at first. Each release answers with its name."""

    def __init__(self, stack: ExitStack, folder: Path, etcd: Etcd | None = None) -> None:
        self.origins = {name: stack.enter_context(Origin()) for name in "abc"}
        for name, origin in self.origins.items():
            origin.fallback = partial(lambda body, talk, _: bool(talk.send(ok(body))), name.encode())
        self.token = folder / "token"
        self.token.touch(0o600)
        self.token.write_text(TOKEN)
        stack.enter_context(pytest.MonkeyPatch.context()).setenv("BALANCER_ADMIN_TOKEN_FILE", str(self.token))
        self.written = "a"
        self.three = stack.enter_context(Three(folder, extra=self._file, etcd=etcd.urls if etcd else ()))
        self.daemons = self.three.daemons
        assert wait_until(lambda: len(shown(self.daemons["n1"], "/api/v1/cluster")["balancers"]) == 3, PATIENCE)

    def _file(self, _: str) -> dict[str, Any]:
        return {
            "admin": {"bind": "127.0.0.1:0", "token_file": str(self.token)},
            "workers": 1,
            "routes": [{"name": "all", "pool": "web"}],
            "pools": {"web": {"backends": [self.address(self.written)], "health_check": "/healthz"}},
        }

    def address(self, release: str) -> str:
        return f"127.0.0.1:{self.origins[release].port}"

    def deploy(self, release: str, *options: str) -> str:
        words = (self.address(release), "--cluster", "--drain-timeout", "0", "--no-verdict", *options)
        return done(self.daemons["n1"], "deploy", "web", *words)

    def restart(self, name: str, *, as_new: bool = False) -> Daemon:
        self.daemons[name].kill()
        if as_new:
            shutil.rmtree(self.daemons[name].runtime_dir)
        daemon = self.three.start(name)
        assert wait_until(lambda: readiness(daemon)[0] == 200, PATIENCE), daemon.stderr
        return daemon


def readiness(daemon: Daemon) -> tuple[int, str]:
    with closing(http.client.HTTPConnection(*daemon.admin_address, timeout=PATIENCE)) as connection:
        connection.request("GET", "/readyz")
        answer = connection.getresponse()
        return answer.status, answer.read().decode()


def is_not_stored(daemon: Daemon) -> bool:
    return any(each["kind"] == "deployment_not_stored" for each in shown(daemon, "/api/v1/status")["problems"])


def releases(daemon: Daemon) -> str:
    return "".join(sorted(served(daemon, 4)))


@contextmanager
def without_member(daemon: Daemon) -> Iterator[None]:
    """Also pause each member with which the supervisor replaces a frozen one."""
    is_over = threading.Event()

    def signal_members(action: Callable[[int], None]) -> None:
        for member in members_of(daemon):
            with suppress(ProcessLookupError):
                action(member)

    def keep_paused() -> None:
        while not is_over.wait(0.05):
            signal_members(pause)

    with ThreadPoolExecutor(1) as threads:
        pausing = threads.submit(keep_paused)
        try:
            yield
        finally:
            is_over.set()
            pausing.result()
            signal_members(resume)


@pytest.mark.timeout(400)
def test_a_member_that_was_off_catches_up_and_one_that_still_serves_is_not_left_out(tmp_path: Path) -> None:
    with ExitStack() as stack:
        site = Site(stack, tmp_path)
        site.daemons["n3"].kill()
        first = site.daemons["n1"]
        assert "deployed, but not yet at n3; you can stop" in site.deploy("b", "--allow-absent").splitlines()[-1]
        for words in ([site.address("c")], [site.address("c"), "--dry-run"], ["--back"], ["--back", "--require-all"]):
            refused = command(first, "deploy", "web", *words, "--cluster")
            assert refused.returncode == 1
            assert all(word in refused.stdout for word in ("n3", "not reached through the cluster", "--allow-absent"))
        assert releases(first) == "b"
        third = site.restart("n3")
        assert third.events("live.deployment_taken"), "it was ready before it had applied the deployment"
        assert releases(third) == "b"

        with SteadyLoad(third.address("web"), clients=2) as load:
            with without_member(third):
                assert wait_until(lambda: "n3" not in shown(first, "/api/v1/cluster")["balancers"], PATIENCE)
                refused = command(first, "deploy", "web", site.address("c"), "--cluster", "--allow-absent")
                assert refused.returncode == 1
                assert "running, but not reached through the cluster: n3" in refused.stdout + refused.stderr
                assert (releases(first), releases(third)) == ("b", "b")
            assert wait_until(lambda: "n3" in shown(first, "/api/v1/cluster")["balancers"], PATIENCE)
            site.deploy("c")
            assert releases(third) == "c"
            load.go_on(20)
            load.stop()
            assert load.failures == []

        for daemon in site.daemons.values():
            daemon.kill()
        alone = site.restart("n3")
        assert releases(alone) == "c", "without a majority, it is ready with its saved state"


def test_a_new_machine_at_an_etcd_never_uses_the_old_release(tmp_path: Path) -> None:
    (tmp_path / "etcd").mkdir()
    with ExitStack() as stack:
        site = Site(stack, tmp_path, stack.enter_context(Etcd(tmp_path / "etcd")))
        site.deploy("b")
        site.daemons["n3"].stop()  # a kill would leave its key, which expires later and makes it absent for a moment
        assert releases(site.restart("n3", as_new=True)) == "b"
        done(site.daemons["n3"], "deploy", "web", site.address("c"), "--drain-timeout", "0")
        site.daemons["n3"].stop()
        assert releases(site.restart("n3")) == "c", "a later local deployment stays"

        port = site.three.clients["n1"]
        assert ask(port, "/v3/kv/put", {"key": KEY, "value": KEY})
        assert wait_until(lambda: is_not_stored(site.daemons["n2"]), PATIENCE)
        assert "--cluster" in command(site.daemons["n2"], "status", "--problems").stdout
        site.deploy("b")
        assert wait_until(lambda: not is_not_stored(site.daemons["n2"]), PATIENCE)
        site.daemons["n2"].stop()
        assert releases(site.restart("n2", as_new=True)) == "b"

        site.daemons["n3"].stop()
        first = site.daemons["n1"]
        assert wait_until(lambda: sorted(shown(first, "/api/v1/cluster")["balancers"]) == ["n1", "n2"], PATIENCE)
        refused = command(site.daemons["n1"], "deploy", "web", site.address("c"), "--cluster", "--require-all")
        assert refused.returncode == 1
        assert "not reached through the cluster: n3" in refused.stdout + refused.stderr
        site.deploy("c")  # as in 0.8.0, the default does not count a balancer that the etcd has forgotten
        assert releases(first) == "c"
