"""Real balancers with a cluster token: revocations, registrations, and real programs at an open client port."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from kazoo.client import KazooClient, KazooState
from kazoo.handlers.threading import KazooTimeoutError

from balancer.cli.main import main
from balancer.client.blocking import Coordination
from balancer.cluster.store.errors import CoordinationError
from tests.integration.coordination.test_registered_backends import PREFIX, named, serve, with_pool
from tests.integration.coordination.test_rights_table import key
from tests.support.cluster.programs import Credential, cluster, first_line
from tests.support.cluster.three_balancers import PATIENCE, Three, configuration, merged, put
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.installation import Installation
from tests.support.daemons.releases import BASELINE
from tests.support.daemons.upgrades import upgrade
from tests.support.etcd.etcd_versions import require_etcd
from tests.support.network.ports import free_ports

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")

PATRONI = Path(os.environ.get("PATRONI_PYTHON", "/opt/patroni/bin/python"))
TAKE_THE_LEADER_KEY = """
import json, os, sys
from patroni.dcs import get_dcs
settings = {"scope": sys.argv[1], "name": "pg1", "ttl": 20, "loop_wait": 5, "retry_timeout": 10}
store = get_dcs(settings | {"etcd3": json.loads(sys.argv[2])})
store.get_cluster()
os._exit(0 if store.attempt_to_acquire_leader() else 1)
"""


def with_token(folder: Path, **member: object) -> dict[str, Any]:
    if not (folder / "token").exists():
        cluster("token", folder / "token")
    return {"workers": 1, "coordination": {"embedded": {"token_file": str(folder / "token"), **member}}}


def is_accepted(port: int, credential: Credential) -> bool:
    answer = first_line(port, "/v3/kv/range", key("a"), credential)
    assert "header" in answer or "was revoked" in answer, answer
    return "header" in answer


def command(daemon: Daemon, *words: str) -> str:
    done = CliRunner().invoke(main, [*words, "--admin", daemon.admin])
    assert done.exit_code == 0, done.output
    return done.output


@contextmanager
def registering(port: int, name: str, backend: int, **options: Any) -> Iterator[None]:
    words = ["cluster", "register", PREFIX + name, f"127.0.0.1:{backend}", "--ttl=3", f"--endpoints=127.0.0.1:{port}"]
    with subprocess.Popen([sys.executable, "-m", "balancer", *words], **options) as process:
        try:
            yield
        finally:
            process.terminate()


def test_a_prefix_of_one_balancer_and_a_revocation_hold_at_all_members(tmp_path: Path) -> None:
    with ExitStack() as stack:
        three = stack.enter_context(Three(tmp_path, extra=lambda _: with_token(tmp_path)))
        assert three.serving(), three.said()
        first, ports = three.daemons["n1"], three.clients
        a, b, planted = (stack.enter_context(named(name)) for name in ("a", "b", "planted"))
        stranger = stack.enter_context(Coordination(f"http://127.0.0.1:{ports['n3']}"))
        stranger.put(PREFIX + "planted", f"127.0.0.1:{planted.port}")
        cluster("kv", "put", PREFIX + "a", f"127.0.0.1:{a.port}", f"--endpoints=127.0.0.1:{ports['n2']}")
        first.write(merged(three.configuration("n1"), with_pool("n1")))
        command(first, "reload")
        assert wait_until(lambda: "without a credential" in first.stderr, PATIENCE), first.stderr
        assert serve([first], "a"), first.stderr
        for attempt in (lambda: stranger.put(PREFIX + "x", "127.0.0.1:1"), lambda: stranger.delete(PREFIX + "a")):
            with pytest.raises(CoordinationError, match="--may register"):
                attempt()
        cluster("kv", "del", PREFIX + "a", f"--endpoints=127.0.0.1:{ports['n3']}")
        with registering(ports["n2"], "a", a.port):
            assert serve([first], "a"), first.stderr

        app = Credential(first, "app", tmp_path / "app", "register")
        other = Credential(first, "other", tmp_path / "other")
        program = stack.enter_context(Coordination(f"https://127.0.0.1:{ports['n3']}", tls=app.tls, timeout=2))
        program.register(PREFIX + "b", f"127.0.0.1:{b.port}", ttl=3).start()
        assert serve([first], "b"), first.stderr
        cluster("credentials", first.config_path, "--revoke", "app")
        assert [is_accepted(port, each) for port in ports.values() for each in (app, other)] == [False, True] * 3
        assert serve([first], "503"), first.stderr
        assert "cluster credentials --revoke app" in command(three.daemons["n2"], "history")

        renewed = Credential(three.daemons["n2"], "app", tmp_path / "renewed")
        assert [is_accepted(ports["n3"], each) for each in (app, renewed)] == [False, True]
        three.daemons["n3"].stop()
        refusal = cluster("credentials", "--revoke", "app", "--admin", first.admin, status=1)
        assert "have not confirmed it: n3" in refusal.output
        three.start("n3")
        assert three.serving(), three.said()
        assert not is_accepted(ports["n3"], renewed)


class OpenMember(Daemon):
    """Its ports are open, as for programs on other machines."""

    def __init__(self, folder: Path) -> None:
        peer, self.port, self.zookeeper = free_ports(3)
        more = with_token(folder, client=f"0.0.0.0:{self.port}", zookeeper=f"0.0.0.0:{self.zookeeper}")
        super().__init__(merged(configuration("n1", {"n1": peer}, self.port, folder / "data"), more), folder)
        assert wait_until(lambda: put(self.port), PATIENCE), self.stderr

    @contextmanager
    def kazoo(self, credential: Credential | None, timeout: float = PATIENCE) -> Iterator[KazooClient]:
        tls = (
            {} if credential is None else {"ca": credential.ca, "certfile": credential.cert, "keyfile": credential.key}
        )
        client = KazooClient(f"127.0.0.1:{self.zookeeper}", use_ssl=credential is not None, **tls)
        try:
            client.start(timeout)
            yield client
        finally:
            client.stop()
            client.close()


@pytest.fixture(scope="module")
def member(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OpenMember]:
    with OpenMember(tmp_path_factory.mktemp("open")) as running:
        yield running


@pytest.fixture(params=["plain", "tls"])
def credential(request: pytest.FixtureRequest, member: OpenMember, tmp_path: Path) -> Credential | None:
    return None if request.param == "plain" else Credential(member, "app", tmp_path / "app")


@pytest.mark.real_part("etcdctl")
@pytest.mark.parametrize("version", ["3.4", "3.5"])  # 3.5.1 lacks TLS 1.3
def test_etcdctl_follows_the_member_list(member: OpenMember, credential: Credential | None, version: str) -> None:
    url = f"http{'s' if credential else ''}://127.0.0.1:{member.port}"
    tls = [] if credential is None else ["--cacert", credential.ca, "--cert", credential.cert, "--key", credential.key]
    for words in ("put greeting hello", "lock job /bin/true", "endpoint health --cluster", "member list"):
        line = [require_etcd(version).with_name("etcdctl"), "--endpoints", url, *tls, *words.split()]
        done = subprocess.run(line, capture_output=True, text=True, timeout=PATIENCE, env={"ETCDCTL_API": "3"})
        assert done.returncode == 0, done.stderr
    assert f", {url}," in done.stdout


@pytest.mark.skipif(not PATRONI.exists(), reason="install Patroni as docs/how-to/patroni.md describes it")
def test_patroni_gets_its_leader_key(member: OpenMember, credential: Credential | None) -> None:
    etcd = {"host": f"127.0.0.1:{member.port}"}
    if credential is not None:
        etcd |= {"protocol": "https", "cacert": credential.ca, "cert": credential.cert, "key": credential.key}
    line = [str(PATRONI), "-c", TAKE_THE_LEADER_KEY, etcd.get("protocol", "http"), json.dumps(etcd)]
    subprocess.run(line, timeout=PATIENCE, check=True)


def test_kazoo_takes_a_lock(member: OpenMember, credential: Credential | None) -> None:
    with member.kazoo(credential) as client, client.Lock("/job"):
        assert len(client.get_children("/job")) == 1


def test_a_revocation_ends_open_connections_and_survives_a_restore(tmp_path: Path) -> None:
    with OpenMember(tmp_path) as member:
        app = Credential(member, "app", tmp_path / "app", "admin")
        cluster("snapshot", "save", tmp_path / "backup", f"--endpoints=127.0.0.1:{member.port}")
        with member.kazoo(app) as client:
            cluster("credentials", member.config_path, "app", "--revoke")
            assert wait_until(lambda: client.state != KazooState.CONNECTED, PATIENCE)
        with pytest.raises(KazooTimeoutError), member.kazoo(app, timeout=1):
            pass
        command(member, "stop", "--member")
        shutil.rmtree(tmp_path / "data")
        cluster("snapshot", "restore", tmp_path / "backup", member.config_path)
        assert upgrade(member)[0] == 200, member.stderr
        assert wait_until(lambda: put(member.port), PATIENCE), member.stderr
        assert not is_accepted(member.port, app)
        keys = ("kv", "get", "--prefix", "/balancer/revoked/app/", f"--endpoints=127.0.0.1:{member.port}")
        assert wait_until(lambda: cluster(*keys).stdout, PATIENCE)


def stays(condition: Callable[[], object], seconds: float) -> bool:
    return not wait_until(lambda: not condition(), seconds)


def test_an_upgrade_asks_for_credentials_and_empties_no_pool(tmp_path: Path) -> None:
    installed = Installation(tmp_path / "installed")
    installed.put_commit(BASELINE)
    peer, port = free_ports(2)
    file = merged(configuration("n1", {"n1": peer}, port, tmp_path / "data"), with_pool("n1") | with_token(tmp_path))
    with ExitStack() as stack:
        daemon = stack.enter_context(Daemon(file, tmp_path, environ=installed.environ, current_folder=tmp_path))
        assert wait_until(lambda: put(port), PATIENCE), daemon.stderr
        own, leased, fixed = (stack.enter_context(named(name)) for name in ("own", "leased", "fixed"))
        stack.enter_context(registering(port, "own", own.port, env=os.environ | installed.environ, cwd=tmp_path))
        program = stack.enter_context(Coordination(f"http://127.0.0.1:{port}", timeout=2))
        program.put(PREFIX + "leased", f"127.0.0.1:{leased.port}", lease=program.lease(8).start())
        program.put(PREFIX + "fixed", f"127.0.0.1:{fixed.port}")
        assert serve([daemon], "own", "leased", "fixed"), daemon.stderr
        installed.put("99.0")

        def try_upgrade() -> tuple[int, str]:
            done = CliRunner().invoke(main, ["upgrade", "--admin", daemon.admin, f"--token-file={tmp_path / 'token'}"])
            return done.exit_code, done.output

        status, said = try_upgrade()
        assert (status, f"without one: {PREFIX}fixed, {PREFIX}leased, {PREFIX}own. " in said) == (1, True), said
        Path(said.partition("`touch ")[2].partition("`")[0]).touch()
        status, said = try_upgrade()
        assert status == 0, said
        assert wait_until(lambda: "denied" in first_line(port, "/v3/kv/put", key(PREFIX + "new")), PATIENCE)
        assert stays(lambda: program.get(PREFIX + "leased"), 9)
        assert serve([daemon], "own", "leased", "fixed"), daemon.stderr
