"""An etcd with TLS and users: every part of the client works, even after its tokens have expired."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from balancer.cli.main import main
from balancer.client import Coordination
from balancer.client.errors import NotReachedError, RefusedError
from balancer.client.tls import Tls
from balancer.cluster.store.errors import Code
from tests.support.cluster.coordination_etcd import Etcd
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.etcd.etcd_users import ROOT, ROOT_PASSWORD, enable_users
from tests.support.etcd.etcd_versions import VERSIONS, require_etcd
from tests.support.network.certificates import authority, issued
from tests.support.running.polling import run_in_time
from tests.support.running.tiers import others_in_ci

pytestmark = pytest.mark.real_part("etcd")

PASSWORD = "the secret of app"
LB_PASSWORD = "secret-of-lb"


@pytest.fixture(scope="module", params=others_in_ci(reversed(VERSIONS)))
def etcd(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Etcd]:
    """An etcd with the user `app`, which may use the keys below /app/."""
    folder = tmp_path_factory.mktemp("etcd")
    with Etcd(folder, program=require_etcd(request.param), certificate=issued("127.0.0.1")) as running:
        enable_users(running.urls[0], {"app": (PASSWORD, "/app/")}, trusted())
        yield running


def trusted() -> Tls:
    return Tls(ca=str(authority().cert_path))


@pytest.mark.ci
def test_keys_locks_and_watches_work_after_the_tokens_have_expired(etcd: Etcd) -> None:
    """An etcd forgets all tokens when it restarts."""

    async def scenario() -> None:
        async with Coordination(etcd.urls, user="app", password=PASSWORD, tls=trusted(), timeout=20.0) as client:
            async with client.watch("/app/key") as watch, client.lock("/app/lock", ttl=20) as grant:
                await client.put("/app/key", "1")
                assert (await anext(watch)).kv.value == b"1"
                await asyncio.to_thread(etcd.restart)
                await client.put("/app/key", "2")
                assert (await anext(watch)).kv.value == b"2"
                assert grant.held
                assert (await client.txn([grant.guard])).succeeded
            await asyncio.to_thread(etcd.restart)
            async with client.watch("/app/", prefix=True):  # the watch is the first call after the restart
                pass

    run_in_time(scenario)


@pytest.mark.ci
def test_calls_without_permission_or_with_a_wrong_password_are_refused(etcd: Etcd) -> None:
    async def scenario() -> None:
        async with Coordination(etcd.urls, user="app", password=PASSWORD, tls=trusted()) as client:
            for call in (client.put("/other", "1"), client.get("/other"), client.watch("/", prefix=True).__aenter__()):
                with pytest.raises(RefusedError, match="permission denied") as caught:
                    await call
                assert caught.value.code is Code.PERMISSION_DENIED
        async with Coordination(etcd.urls, user="app", password="guessed", tls=trusted()) as client:
            with pytest.raises(RefusedError, match=r"invalid user ID or password \(user app\)"):
                await client.get("/app/key")
        async with Coordination(etcd.urls, user="app", password=PASSWORD, timeout=5) as client:
            with pytest.raises(NotReachedError, match="its certificate is refused"):
                await client.get("/app/key")

    run_in_time(scenario)


def add_user(etcd: Etcd, project: Path, secret: Path) -> None:
    """Add a user with the documented commands."""
    text = (project / "docs/how-to/sharing-an-etcd.md").read_text(encoding="utf-8")
    commands = text.partition("user with the rights that the balancer needs")[2].partition("```sh\n")[2]
    script = commands.partition("```")[0].replace("/etc/balancer/etcd.secret", str(secret))
    access = {
        "PATH": f"{require_etcd('3.5').parent}:{os.environ['PATH']}",
        "ETCDCTL_ENDPOINTS": etcd.urls[0],
        "ETCDCTL_CACERT": str(authority().cert_path),
        "ETCDCTL_USER": f"{ROOT}:{ROOT_PASSWORD}",
    }
    subprocess.run(["sh", "-ec", script], env=access, timeout=60, check=True)


@pytest.mark.ci
def test_a_balancer_uses_an_etcd_with_users_and_logs_a_wrong_password_once(
    etcd: Etcd, project: Path, tmp_path: Path
) -> None:
    secret = tmp_path / "etcd.secret"
    secret.write_text(f"{LB_PASSWORD}\n")
    add_user(etcd, project, secret)
    secret.write_text("a wrong one\n")
    configuration = {
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "pool": "api"}],
        "pools": {"api": {"backends_from": {"prefix": "/services/api/"}}},
        "coordination": {
            "etcd": {
                "endpoints": etcd.urls,
                "name": "lb1",
                "user": "balancer",
                "password_file": str(secret),
                "tls": {"ca": str(authority().cert_path)},
            }
        },
    }

    async def until_it(lives: bool) -> None:
        async with Coordination(etcd.urls, user="balancer", password=LB_PASSWORD, tls=trusted()) as client:
            while (await client.get("/balancer/nodes/lb1") is not None) is not lives:
                await asyncio.sleep(0.05)

    with Daemon(configuration, tmp_path) as daemon:
        cut_off = lambda event: {one["part"] for one in daemon.events(event)}  # noqa: E731
        assert wait_until(lambda: "backends of pool api" in cut_off("cluster.was_cut_off"), 20)
        assert all(
            "invalid user ID or password (user balancer)" in e["error"] for e in daemon.events("cluster.was_cut_off")
        )
        secret.write_text(f"{LB_PASSWORD}\n")
        run_in_time(lambda: until_it(lives=True))
        assert wait_until(lambda: cut_off("cluster.was_reached") == cut_off("cluster.was_cut_off"), 20)
        assert wait_until(lambda: daemon.events("cluster.etcd_outdated"), 20)
        (told,) = daemon.events("cluster.etcd_outdated")
        assert (told["endpoints"], told["fixed_in"]) == (
            etcd.urls,
            {"3.4": "3.4.38", "3.5": "3.5.23"}[told["version"][:3]],
        )
        daemon.stop()
        run_in_time(lambda: until_it(lives=False))
        assert "a wrong one" not in daemon.stderr
        assert LB_PASSWORD not in daemon.stderr


@pytest.mark.ci
def test_commands_read_user_and_tls_from_options_or_variables_even_under_a_lock(etcd: Etcd, tmp_path: Path) -> None:
    (tmp_path / "secret").write_text(f"{PASSWORD}\n")

    def run(*words: str, environ: dict[str, str] | None = None) -> Result:
        names = {"BALANCER_ENDPOINTS": etcd.urls[0]} | (environ or {})
        return CliRunner().invoke(main, ["cluster", *words], env=names)

    access = ["--user", "app", "--password-file", str(tmp_path / "secret"), "--ca", str(authority().cert_path)]
    assert run(*access, "kv", "put", "/app/a", "1").exit_code == 0
    assert run("kv", "get", *access, "/app/a").output == "1\n"
    variables = dict(
        zip(("BALANCER_ETCD_USER", "BALANCER_ETCD_PASSWORD_FILE", "BALANCER_ETCD_CA"), access[1::2], strict=True)
    )
    assert run("kv", "get", "/app/a", environ=variables).output == "1\n"
    below = ["sh", "-c", f"{sys.executable} -m balancer cluster kv put --guarded /app/a 2"]
    assert run(*access, "lock", "/app/lock", "--", *below).exit_code == 0
    assert run("kv", "get", "/app/a", environ=variables).output == "2\n"
    status = run(*access, "status")
    assert (status.exit_code, status.output.splitlines()[-1]) == (0, "the cluster can read and write")
    refused = run("kv", "get", "--ca", str(authority().cert_path), "/app/a")
    assert (refused.exit_code, "--user and --password-file" in refused.output) == (1, True)
