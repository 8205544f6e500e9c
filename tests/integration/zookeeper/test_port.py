"""The port for ZooKeeper's clients at real daemons: failures, users, TLS, bad input and backups."""

import base64
import os
import signal
import ssl
from contextlib import ExitStack, contextmanager, suppress

import pytest
import yaml
from click.testing import CliRunner

from balancer.cli.main import main
from balancer.cluster.api.zookeeper.port import HELD_MAX
from tests.support.cluster import zookeeper as zk
from tests.support.cluster.engines import with_engine
from tests.support.cluster.three_balancers import NAMES, PATIENCE, Three, ask, configuration, members_of, merged
from tests.support.cluster.zookeeper import Client, ClosedError, Error
from tests.support.daemons.daemon import Daemon, wait_until
from tests.support.daemons.queries import resident
from tests.support.network.certificates import authority, issued, tls_files
from tests.support.network.ports import free_ports


def with_port(port, embedded=None, **settings):
    section = {"bind": f"127.0.0.1:{port}", "min_session_timeout": "1s", **settings}
    return {"coordination": {"embedded": {"zookeeper": section, **(embedded or {})}}}


class Single:
    """The configuration of a cluster with one member."""

    def __init__(self, folder, embedded=None, **settings):
        folder.mkdir(exist_ok=True)
        peer, self.api, port = free_ports(3)
        self.folder, self.address = folder, f"127.0.0.1:{port}"
        base = configuration("n1", {"n1": peer}, self.api, folder / "data")
        self.file = merged(base, with_port(port, embedded, **settings))

    @contextmanager
    def running(self, serves=zk.serves):
        with Daemon(self.file, self.folder) as daemon:
            assert wait_until(lambda: serves(self.address), PATIENCE)
            self.token = daemon.token
            yield daemon
        assert "Traceback" not in daemon.stderr

    def call(self, path, **body):
        assert ask(self.api, f"/v3/{path}", body, PATIENCE, token=self.token) is not None


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    single = Single(tmp_path_factory.mktemp("single"))
    with single.running() as daemon:
        yield single.address, daemon


def connected(address, **options):
    """Connect again while the member has no leader, as clients do."""
    found = []

    def tried():
        with suppress(OSError):
            found.append(Client(address, **options))
        return found

    assert wait_until(tried, PATIENCE)
    return found[0]


@pytest.mark.both_engines
def test_a_session_survives_its_member_and_a_member_without_a_majority_falls_silent(tmp_path):
    ports = dict(zip(NAMES, free_ports(3), strict=True))
    at = {name: f"127.0.0.1:{port}" for name, port in ports.items()}
    with Three(tmp_path, extra=lambda name: with_port(ports[name])) as three, ExitStack() as stack:
        assert three.serving()
        first = stack.enter_context(connected(at["n1"]))
        first.call(zk.create("/lock", flags=zk.EPHEMERAL))
        second = stack.enter_context(connected(at["n2"], session=first.session, zxid=first.zxid))
        first.wait_closed()
        three.daemons["n2"].kill()
        third = stack.enter_context(connected(at["n3"], session=first.session, zxid=second.zxid))
        assert third.call(zk.exists("/lock")).body.owner == third.session.id == first.session.id
        with connected(at["n1"], session=first.session._replace(password=bytes(16))) as impostor:
            assert impostor.session.id == 0
        short = stack.enter_context(connected(at["n3"], timeout_ms=6000))
        three.daemons["n1"].kill()
        with pytest.raises(ClosedError):
            wait_until(lambda: short.call(zk.PING).error, PATIENCE)


def test_a_silent_client_loses_its_session_although_its_socket_is_open(shared):
    address, _ = shared
    with Client(address) as watcher, connected(address, timeout_ms=3000) as silent:
        watcher.call(zk.add_watch("/silent"))
        silent.call(zk.create("/silent", flags=zk.EPHEMERAL))
        assert [watcher.event().kind for _ in range(2)] == [zk.CREATED, zk.DELETED]
        silent.wait_closed()
        with Client(address, session=silent.session) as again:
            assert again.session[:2] == (0, 0)


def test_requests_in_a_row_keep_their_order(shared):
    with Client(shared[0]) as client:
        client.call(zk.create("/order"))
        client.send(*(each for n in range(100) for each in (zk.set_data("/order", b"%d" % n), zk.get_data("/order"))))
        reads = [client.reply().body for _ in range(200)][1::2]
        assert [data for data, _ in reads] == [b"%d" % n for n in range(100)]


def test_without_the_setting_there_is_no_superuser(shared):
    with Client(shared[0]) as client:
        client.call(zk.create("/closed", acl=[(zk.ALL, "digest", zk.digest("other:secret"))]))
        for login in ("super:test", "super:", ":", ""):
            client.call(zk.auth(login))
        assert client.call(zk.get_data("/closed")).error == Error.NO_AUTH


@pytest.mark.parametrize(
    "message",
    [
        zk.integer(2**20),
        zk.integer(-1),
        zk.sized(b""),
        zk.sized(zk.integer(1) + zk.integer(zk.Op.CREATE) + zk.integer(2**31 - 1)),
        zk.sized(zk.integer(1) + zk.integer(zk.Op.CREATE) + zk.sized("/a") + zk.sized(b"") + zk.integer(2**31 - 1)),
        zk.sized(zk.integer(1) + zk.integer(zk.Op.MULTI) + zk.multi(zk.multi()).body),
    ],
)
def test_a_malformed_message_ends_only_its_connection(shared, message):
    address, _ = shared
    with Client(address) as other, Client(address) as client, zk.connect(address) as raw:
        client.socket.sendall(message)
        client.wait_closed()
        raw.sendall(message[:12].ljust(4))
        raw.shutdown(1)
        with suppress(ConnectionResetError):
            assert raw.recv(100) == b""
        assert other.call(zk.exists("/")).error == Error.OK


def test_unfinished_messages_and_unread_replies_need_bounded_memory(shared):
    address, daemon = shared
    (member,) = members_of(daemon)
    with Client(address) as other, ExitStack() as stack:
        other.call(zk.create("/large", bytes(1_000_000)))
        before = resident(member)
        for number in range(300):
            client = stack.enter_context(Client(address))
            with suppress(ConnectionError):
                if number % 2:
                    client.socket.sendall(zk.integer(1_000_000) + bytes(999_999))
                else:
                    client.send(*[zk.get_data("/large")] * 100)
        assert other.call(zk.get_data("/large")).body[1].length == 1_000_000
        assert resident(member) - before < 2 * HELD_MAX


def test_with_users_no_stranger_gets_in(tmp_path):
    single = Single(tmp_path, superuser=zk.digest("super:secret"))
    key = base64.b64encode(b"/zookeeper").decode()
    with single.running(), ExitStack() as stack:

        def client(*logins, **options):
            made = stack.enter_context(Client(single.address, **options))
            assert all(made.call(zk.auth(login)).error == Error.OK for login in logins)
            return made

        early = client()
        for name, right in (("root", ""), ("app", "READWRITE"), ("reader", "READ"), ("other", "")):
            single.call("auth/user/add", name=name, password=f"of {name}")
            single.call("auth/role/add", name=name)
            single.call("auth/user/grant", user=name, role=name)
            if right:
                single.call("auth/role/grant", name=name, perm={"permType": right, "key": key})
        single.call("auth/enable")
        early.wait_closed()
        for logins in ((), ("app:wrong",), ("other:of other",), ("super:secret",)):
            stranger = client(*logins)
            assert {stranger.call(each).error for each in (zk.exists("/"), zk.create("/a"))} == {Error.NO_AUTH}
        assert "zk_global_sessions\t1\n" in zk.word(single.address, "mntr")
        with pytest.raises(ClosedError):
            client(session=early.session).call(zk.PING)

        app = client("app:of app")
        assert app.call(zk.create("/own", acl=[(zk.ALL, "auth", "")])).error == Error.OK
        assert app.call(zk.get_acl("/own")).body[0] == [(zk.ALL, "digest", "app:cluster")]
        assert client("app:of app", session=app.session).call(zk.get_data("/own")).error == Error.OK
        reader = client("reader:of reader")
        assert reader.call(zk.exists("/own")).error == Error.OK
        assert {reader.call(each).error for each in (zk.get_data("/own"), zk.create("/b"))} == {Error.NO_AUTH}
        assert client("super:secret", "reader:of reader").call(zk.get_data("/own")).error == Error.OK
    stored = [each.read_bytes() for each in (tmp_path / "data").iterdir() if each.is_file()]
    assert any(b"app:cluster" in each for each in stored)
    assert not any(zk.digest("app:of app").encode() in each for each in stored)


def test_the_port_has_the_tls_of_its_member(tmp_path, monkeypatch):
    single = Single(tmp_path, {"tls": tls_files(issued("127.0.0.1"))})
    context = ssl.create_default_context(cafile=authority().cert_path)
    plain = zk.connect

    def encrypted(*arguments):
        return context.wrap_socket(plain(*arguments), server_hostname="127.0.0.1")

    with single.running(serves=lambda _: True):
        for connect in (plain, encrypted):  # the second has no certificate
            monkeypatch.setattr(zk, "connect", connect)
            with pytest.raises(OSError):
                Client(single.address)
        pair = issued("client.test")
        context.load_cert_chain(pair.cert_path, pair.key_path)
        with connected(single.address) as client:
            assert client.call(zk.create("/a")).body == "/a"


@pytest.mark.both_engines
def test_nodes_survive_a_crash_and_are_part_of_a_backup(tmp_path):
    old, new, backup = Single(tmp_path / "old"), Single(tmp_path / "new"), str(tmp_path / "backup")

    def command(*words):
        result = CliRunner().invoke(main, ["cluster", *words])
        assert result.exit_code == 0, result.output

    with old.running() as daemon:
        with Client(old.address) as client:
            client.call(zk.create("/a", b"1"))
            client.call(zk.create("/a/", flags=zk.SEQUENTIAL))
            node = client.call(zk.get_data("/a")).body
        os.kill(members_of(daemon)[0], signal.SIGKILL)
        with connected(old.address, session=client.session) as client:
            assert client.call(zk.get_data("/a")).body == node
        command("snapshot", "save", backup, "--endpoints", f"http://127.0.0.1:{old.api}")
    config = new.folder / "restored.yaml"
    config.write_text(with_engine(yaml.safe_dump(new.file)))
    command("snapshot", "restore", backup, str(config))
    with new.running():
        with Client(new.address, session=client.session, zxid=client.zxid + 1000) as resumed:
            assert resumed.session.id == 0
        with Client(new.address) as client:
            assert client.call(zk.get_data("/a")).body == node
            assert client.call(zk.create("/a/", flags=zk.SEQUENTIAL)).body == "/a/0000000001"
