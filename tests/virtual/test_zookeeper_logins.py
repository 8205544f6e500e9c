"""Logins and sessions at the port for ZooKeeper's clients, while the users change."""

import asyncio
import socket
from contextlib import closing, suppress

import pytest

from balancer.clock import monotonic
from balancer.cluster.api.zookeeper.connection import Connection
from balancer.cluster.api.zookeeper.port import ZooKeeperPort
from balancer.cluster.store import requests_of_users as users
from balancer.cluster.store.command import ANYONE, Caller
from balancer.cluster.store.refusals import TOO_MANY_REQUESTS
from balancer.cluster.store.requests import LeaseRevokeRequest
from balancer.config.model import Bind, ZooKeeper
from tests.support.cluster import zookeeper as zk
from tests.support.cluster.zookeeper import Error
from tests.support.etcd.etcd_memory_service import MemoryService
from tests.support.virtual.clock import SteppedLoop, replaced_everywhere

TIMEOUT = 9
CREATOR = [(zk.ALL, "auth", "")]
HASH = [(zk.ALL, "digest", zk.digest("app:pw"))]
USER = [(zk.ALL, "digest", "app:cluster")]
ENABLE, DISABLE = users.AuthEnableRequest(), users.AuthDisableRequest()


class Wire(asyncio.Transport):
    """The member's transport and the client's socket in one."""

    def __init__(self, member, certificate, address="127.0.0.1"):
        fields = {"subject": ((("commonName", certificate),),)} if certificate else None
        super().__init__({"peername": (address, 1), "peercert": fields})
        self._loop, self._unread, self.is_closed = member.loop, b"", False

    def attach(self, connection):
        self._connection = connection
        connection.connection_made(self)

    def write(self, data):
        self._unread += data

    def pause_reading(self):
        pass

    def resume_reading(self):
        pass

    def get_write_buffer_size(self):
        return 0

    def close(self):
        if not self.is_closed:
            self.is_closed = True
            self._loop.call_soon(self._connection.connection_lost, None)

    abort = close

    def sendall(self, data):
        self._loop.call_soon(self._connection.data_received, data)

    def recv(self, count):
        assert self._loop.run_until(lambda: self._unread or self.is_closed, 60)
        data, self._unread = self._unread[:count], self._unread[count:]
        return data


class Member(MemoryService):
    """`log` has the text of all commands. The next one waits for `delay`."""

    def __init__(self, loop):
        super().__init__()
        self.loop, self.log, self.delay, self.reasons = loop, "", 0, []
        settings = ZooKeeper(bind=Bind(host="127.0.0.1", port=0))
        self.port = ZooKeeperPort(self, settings, lambda _, reason: self.reasons.append(reason))

    async def apply(self, request, caller=ANYONE):
        delay, self.delay = self.delay, 0
        await asyncio.sleep(delay)
        self.log += repr(request)
        return await super().apply(request, caller)

    def run(self, work):
        task = self.loop.create_task(work)
        assert self.loop.run_until(task.done, 60)
        return task.result()

    def wait(self, seconds):
        self.loop.run_until(bool, seconds)

    def change(self, request):
        self.run(self.apply(request, Caller("root")))

    def add_user(self, name, role):
        self.change(users.AddUser(name, self.run(self.users.passwords.hash("pw"))))
        self.change(users.AuthUserGrantRoleRequest(name, role))

    def change_password(self, name):
        self.change(users.SetPassword(name, self.run(self.users.passwords.hash("new"))))

    def client(self, *logins, certificate="", session=None, address="127.0.0.1"):
        wire = Wire(self, certificate, address)
        self.loop.call_soon(lambda: wire.attach(Connection(self.port)))
        self.loop.settle()
        client = zk.Client(wire, timeout_ms=TIMEOUT * 1000, session=session)
        assert all(client.call(zk.auth(login)).error == Error.OK for login in logins)
        return client

    def has(self, path):
        return path in self.machine.tree.nodes


@pytest.fixture
def member(monkeypatch):
    monkeypatch.setattr(zk, "connect", lambda wire: wire)
    with closing(SteppedLoop()) as loop, replaced_everywhere("monotonic", monotonic, loop.time):
        made = Member(loop)
        made.run(made.port.start(socket.create_server(("127.0.0.1", 0)), None))
        made.add_user("root", "root")
        for role, right in (("writer", users.PermissionType.READWRITE), ("reader", users.PermissionType.READ)):
            made.change(users.AuthRoleAddRequest(role))
            made.change(users.AuthRoleGrantPermissionRequest(role, users.Permission(right, b"/zookeeper")))
        yield made
        made.port.close()
        loop.settle()


@pytest.fixture
def holder(member):
    member.add_user("app", "writer")
    member.change(ENABLE)
    client = member.client("app:pw")
    assert client.call(zk.create("/lock", flags=zk.EPHEMERAL)).error == Error.OK
    return client


def uses(client, path):
    requests = zk.get_data(path), zk.set_data(path, b"1"), zk.create(f"{path}/child"), zk.delete(f"{path}/child")
    (error,) = {client.call(each).error for each in requests}
    assert error in (Error.OK, Error.NO_AUTH)
    return error == Error.OK


@pytest.mark.parametrize(
    ("logins", "certificate", "acl"),
    [
        (["app:pw"], "", CREATOR),
        (["app:pw"], "", HASH),
        (["app:pw"], "shared", CREATOR),
        (["only-in-acls:pw", "app:pw"], "", CREATOR),
        ([], "app", CREATOR),
        ([], "app", USER),
        ([], "app", [(zk.ALL, "x509", "CN=app")]),
    ],
)
def test_a_login_keeps_its_nodes_to_itself_whether_users_are_enabled_or_not(member, logins, certificate, acl):
    member.add_user("other", "writer")
    steps = (
        bool,
        lambda: member.add_user("app", "writer"),
        lambda: member.change(ENABLE),
        lambda: member.change(DISABLE),
    )
    paths = []
    for step in steps:
        step()
        owner = member.client(*logins, certificate=certificate)
        paths.append(owner.call(zk.create("/node", flags=zk.SEQUENTIAL, acl=acl)).body)
        other = member.client("other:pw", "app:wrong", "app:cluster", certificate="shared")
        for path in paths:
            assert [uses(each, path) for each in (owner, member.client("root:pw"), other)] == [True, True, False]


def test_a_user_has_its_nodes_by_certificate_and_with_a_new_password(member, holder):
    holder.call(zk.create("/own", acl=CREATOR))
    member.change_password("app")
    assert uses(member.client(certificate="app"), "/own")
    assert uses(member.client("app:new"), "/own")


def test_the_weak_hash_of_a_users_password_is_stored_only_where_a_program_writes_it(member):
    early = member.client("app:pw")
    early.call(zk.create("/open"))
    member.add_user("app", "writer")
    early.wait_closed()
    for switch in (DISABLE, ENABLE):
        member.change(switch)
        client = member.client("app:pw", session=early.session)
        assert uses(client, client.call(zk.create("/own", flags=zk.SEQUENTIAL, acl=CREATOR)).body)
    assert zk.digest("app:pw") not in member.log
    assert client.call(zk.WHO_AM_I).body == [("ip", "127.0.0.1"), ("digest", "app")]
    client.call(zk.multi(zk.create("/hash", acl=HASH), zk.create("/hash/child", acl=CREATOR)))
    assert client.call(zk.get_acl("/hash/child")).body[0] == USER


def test_a_write_succeeds_if_its_acl_changes_on_the_way(member, holder):
    root = member.client("root:pw")
    member.delay = 0.5
    holder.send(zk.set_data("/lock", b"1"))
    root.call(zk.set_acl("/lock", HASH))
    assert holder.reply().body.aversion == 1


def test_a_write_that_is_too_large_for_the_log_is_refused(member, holder):
    assert holder.call(zk.delete(b"/" + b"\xff" * 1_000_000)).error == Error.BAD_ARGUMENTS
    assert "too large for an entry" in member.reasons[-1]
    assert holder.call(zk.set_data("/lock", bytes(1_000_000))).error == Error.OK


def test_a_large_multi_and_an_x509_acl_are_accepted(member, holder):
    assert holder.call(zk.multi(*[zk.check("/lock", -1)] * 2_500, zk.set_data("/lock", b"1"))).error == Error.OK
    assert holder.call(zk.get_data("/lock")).body[0] == b"1"
    assert holder.call(zk.create("/deploy", acl=[(zk.ALL, "x509", "CN=deploy")])).error == Error.OK


def test_the_scheme_auth_cannot_blow_up_a_write(member):
    client = member.client("n" * 1000 + ":pw", certificate="app")
    writes = (zk.create(f"/{number}", acl=CREATOR + USER) for number in range(1000))
    assert client.call(zk.multi(*writes)).error == Error.BAD_ARGUMENTS
    assert "too large" in member.reasons[-1]


def test_rights_apply_at_once_and_a_valid_login_stays_connected(member):
    member.add_user("app", "root")
    member.add_user("shared", "reader")
    client = member.client("app:pw", certificate="shared")
    client.call(zk.create("/foreign", acl=[(zk.ALL, "digest", "other:cluster")]))
    member.change(ENABLE)
    assert uses(client, "/foreign")
    member.change(users.AuthUserGrantRoleRequest("app", "writer"))
    member.change(users.AuthUserRevokeRoleRequest("app", "root"))
    assert not uses(client, "/foreign")
    assert client.call(zk.create("/new")).error == Error.OK
    member.change(users.AuthRoleDeleteRequest("writer"))
    assert client.call(zk.delete("/new")).error == Error.NO_AUTH
    member.change(users.AuthRoleDeleteRequest("reader"))
    assert client.socket.is_closed


@pytest.mark.parametrize("requests", [(), (zk.auth("app:pw"),), (zk.PING,), (zk.auth("", "ip"),)])
@pytest.mark.parametrize("pause", [0.1, 2.5, 8])
def test_a_holder_that_is_shut_out_loses_its_lock_but_not_while_it_may_trust_it(member, holder, requests, pause):
    member.change_password("app")
    assert holder.socket.is_closed
    began = trusts_until = member.loop.now
    clients = []
    while not member.loop.run_until(lambda: not member.has("/lock"), pause):
        assert member.loop.now < began + pause + 2 * TIMEOUT + 1
        with suppress(zk.ClosedError):
            clients.append(member.client(session=holder.session))
            if clients[-1].session.id:
                trusts_until = member.loop.now + TIMEOUT
            for request in requests:
                clients[-1].call(request)
    assert began < trusts_until < member.loop.now
    assert all(each.socket.is_closed for each in clients)


def test_a_holder_keeps_its_session_with_the_new_password(member, holder):
    member.change_password("app")
    member.client("app:pw", session=holder.session)
    assert member.client("app:new", session=holder.session).call(zk.delete("/lock")).error == Error.OK


def test_a_holder_that_was_shut_out_by_mistake_comes_back(member, holder):
    member.change(users.AuthUserRevokeRoleRequest("app", "writer"))
    member.client("app:pw", session=holder.session)
    member.wait(TIMEOUT / 2)
    with pytest.raises(zk.ClosedError):
        member.client(session=holder.session)
    member.change(users.AuthUserGrantRoleRequest("app", "writer"))
    assert member.client("app:pw", session=holder.session).call(zk.delete("/lock")).error == Error.OK


def test_a_session_outlasts_a_member_that_is_too_busy_for_its_password(member, holder, monkeypatch):
    async def busy(*_):
        raise TOO_MANY_REQUESTS.error()

    with monkeypatch.context() as patch:
        patch.setattr(member.users.passwords, "matches", busy)
        for _ in range(10):
            member.wait(TIMEOUT / 3)
            with pytest.raises(zk.ClosedError):
                member.client("app:pw", session=holder.session)
    assert member.client("app:pw", session=holder.session).call(zk.delete("/lock")).error == Error.OK


@pytest.mark.parametrize("certificate", ["", "app"])
def test_a_session_outlasts_the_wait_for_its_hash(member, holder, monkeypatch, certificate):
    monkeypatch.setattr(member.users.passwords, "matches", lambda *_: asyncio.sleep(3 * TIMEOUT, True))
    again = member.client("app:pw", certificate=certificate, session=holder.session)
    assert again.call(zk.delete("/lock")).error == Error.OK


@pytest.mark.parametrize("resumes", [False, True])
def test_requests_may_come_just_before_the_login(member, holder, resumes):
    client = member.client(session=holder.session if resumes else None)
    client.send(zk.create("/first"), zk.delete("/first"))
    member.wait(0.3)
    client.send(zk.auth("only-in-acls:pw"), zk.auth("app:pw"))
    assert [client.reply().error for _ in range(4)] == [Error.OK] * 4


def test_other_changes_of_users_do_not_keep_the_lock_of_a_deleted_user(member, holder):
    member.change(users.AuthUserDeleteRequest("app"))
    for second in range(3 * TIMEOUT + 2):
        member.change(users.AuthRoleAddRequest(str(second)))
        with suppress(zk.ClosedError):
            member.client("app:pw", session=holder.session)
        member.wait(1)
    assert not member.has("/lock")


def test_a_client_that_also_has_its_next_password_keeps_session_and_nodes(member, holder):
    both = member.client("app:new", "app:pw")
    both.call(zk.multi(zk.create("/own", acl=CREATOR), zk.create("/hash", acl=HASH)))
    member.change_password("app")
    again = member.client("app:new", "app:pw", session=both.session)
    assert [uses(again, "/own"), uses(again, "/hash")] == [True, True]
    assert zk.digest("app:new") not in member.log
    assert "its password for the user app is wrong" in member.reasons


def test_a_revoked_session_loses_all_its_connections(member, holder):
    stranger = member.client(session=holder.session)
    member.change(LeaseRevokeRequest(holder.session.id))
    assert [each.socket.is_closed for each in (holder, stranger)] == [True, True]


def test_a_silent_client_is_disconnected_before_its_lock_goes(member, holder):
    for _ in range(5):
        member.wait(TIMEOUT)
        holder.call(zk.PING)
    holder.wait_closed()
    assert member.has("/lock")


def test_a_planned_stop_answers_the_running_write_and_begins_no_other(member, holder):
    idle = member.client("app:pw")
    member.delay = 0.5
    holder.send(zk.create("/running"), zk.create("/waiting"))
    member.wait(0.1)
    member.run(member.port.drain())
    assert holder.reply().body == "/running"
    assert [each.socket.is_closed for each in (holder, idle)] == [True, True]
    assert not member.has("/waiting")


def test_with_optional_certificates_another_machine_needs_one_until_users_are_enabled(member):
    member.users.anonymous_only_on_loopback = True
    with pytest.raises(ConnectionError):
        member.client(address="192.0.2.1")
    assert "needs a certificate" in member.reasons[0]
    for client in (member.client(), member.client(certificate="app", address="192.0.2.1")):
        assert client.call(zk.get_data("/")).error == Error.OK
    member.change(ENABLE)
    assert member.client("root:pw", address="192.0.2.1").call(zk.get_data("/")).error == Error.OK
