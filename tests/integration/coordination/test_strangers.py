"""Attempts of strangers to use a cluster with TLS and users. Each attempt is refused, changes nothing and is logged.

Each attempt uses the programs and protocols that clients and members use, against a cluster of this test.
"""

import asyncio
import json
import socket
import sys
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing
from typing import Any

import pytest

from balancer.client import Coordination
from balancer.client.errors import NotReachedError, RefusedError
from balancer.cluster.api.callers import REFUSALS
from balancer.cluster.api.json.gateway import Gateway
from balancer.cluster.engine.log_entry import Entry
from balancer.cluster.member.bootstrap import load_origin
from balancer.cluster.peers.connection import PeerError
from balancer.cluster.peers.frames import Answer, Ask, Member
from balancer.cluster.peers.hello import PeerIdentity
from balancer.cluster.peers.peers import Peers, Security
from balancer.cluster.raft.message import Append, VoteRequest
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.store.refusals import INVALID_TOKEN, LOGIN_FAILED
from balancer.cluster.store.users import OWN_USER
from tests.support.cluster.engines import chosen_engine
from tests.support.cluster.guarded_balancers import PATIENCE, Guarded
from tests.support.cluster.single_attempt import once
from tests.support.cluster.unchecked_tls import UncheckedTls
from tests.support.daemons.daemon import wait_until
from tests.support.etcd.etcd_memory_service import MemoryService
from tests.support.network.certificates import Pair, issued
from tests.support.network.recording_relay import RecordingRelay

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")

KEY, VALUE, PASSWORD = "/app/a-key-to-hide", "a-value-to-hide", "a-password-to-hide"
NAMES = ("n1", "n2")
LEASE = 4711
TERM = 1_000_000
"""The term in which a stranger claims to be the leader."""


def text(value: str) -> str:
    return b64encode(value.encode()).decode()


class Cluster:
    """Two balancers. Relays record the traffic between their members, and of clients of the first member."""

    def __init__(self, stack: ExitStack, folder: Any) -> None:
        self.relays: dict[str, RecordingRelay] = {}

        def relayed(ports: Mapping[str, int]) -> Mapping[str, int]:
            self.relays = {name: stack.enter_context(RecordingRelay(port)) for name, port in ports.items()}
            return {name: relay.port for name, relay in self.relays.items()}

        users = {"app": (PASSWORD, "/app/"), "gone": (PASSWORD, "/app/"), "late": (PASSWORD, "/app/")}
        self.guarded = stack.enter_context(Guarded(folder, NAMES, users=users, peers=relayed))
        self.client_port = self.guarded.clients["n1"]
        self.clients = stack.enter_context(RecordingRelay(self.client_port))
        self.root = self.guarded.token()
        self.guarded.run(lambda client: client.put(KEY, VALUE))
        self.as_root("/v3/lease/grant", ID=LEASE, TTL=1000)
        self.members = self.as_root("/v3/cluster/member/list")["members"]
        self.state = self.present_state()

    def as_root(self, path: str, **body: Any) -> dict[str, Any]:
        answer = self.guarded.ask(path, body, token=self.root)
        assert "error" not in answer, answer
        return answer

    def present_state(self) -> list[Any]:
        """Return everything that a stranger could have changed, except the keys and leases of the balancers."""
        answers = self.guarded.ask_all(
            {
                "/v3/kv/range": {"key": text("/app"), "range_end": "AA=="},
                "/v3/lease/timetolive": {"ID": LEASE},
                "/v3/maintenance/status": {},
                "/v3/cluster/member/list": {},
                "/v3/auth/user/list": {},
                "/v3/auth/role/list": {},
            },
            token=self.root,
        )
        keys, lease, status, *lists = answers.values()
        found = [(kv["key"], kv["value"]) for kv in keys["kvs"] if not b64decode(kv["key"]).startswith(b"/balancer/")]
        return [found, lease["grantedTTL"], int(status["raftTerm"]) < TERM, *({**each, "header": 0} for each in lists)]

    def logged(self, event: str, **fields: str) -> bool:
        """Whether a member has logged this event, with the given text in each of these fields."""

        def found() -> bool:
            return any(
                all(part in str(each[name]) for name, part in fields.items()) for each in self.guarded.events(event)
            )

        return wait_until(found, PATIENCE)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with ExitStack() as stack:
        yield Cluster(stack, tmp_path_factory.mktemp("strangers"))


@pytest.fixture(autouse=True)
def nothing_changes(cluster: Cluster) -> Iterator[None]:
    """Check after each test that it has changed nothing in the cluster."""
    yield
    assert cluster.present_state() == cluster.state


# ---- a client without a user

CALLS: dict[str, tuple[str, dict[str, Any]]] = {
    "read": ("kv/range", {"key": text(KEY)}),
    "write": ("kv/put", {"key": text(KEY), "value": ""}),
    "delete": ("kv/deleterange", {"key": text(KEY)}),
    "change in a transaction": ("kv/txn", {"success": [{"request_put": {"key": text(KEY)}}]}),
    "delete the history": ("kv/compaction", {"revision": 2}),
    "take a lock": ("lock/lock", {"name": text("l")}),
    "release a lock": ("lock/unlock", {"key": text(KEY)}),
    "campaign": ("election/campaign", {"name": text("e"), "value": ""}),
    "watch": ("watch", {"create_request": {"key": text(KEY)}}),
    "renew a lease": ("lease/keepalive", {"ID": LEASE}),
    "end a lease": ("lease/revoke", {"ID": LEASE}),
    "list the members": ("cluster/member/list", {}),
    "add a member": ("cluster/member/add", {"isLearner": True}),
    "become a user": ("auth/user/add", {"name": "stranger", "password": "x"}),
    "disable users": ("auth/disable", {}),
}


def refused(answer: dict[str, Any]) -> bool:
    return any(reason in json.dumps(answer) for reason in REFUSALS)


@pytest.mark.parametrize("attempt", CALLS)
def test_a_client_without_a_user_is_refused(attempt: str, cluster: Cluster) -> None:
    path, body = CALLS[attempt]
    assert refused(cluster.guarded.ask(f"/v3/{path}", body))
    assert cluster.logged("cluster.request_refused", method=f"/v3/{path}", client="127.0.0.1")


def test_every_remaining_api_method_refuses_a_client_without_a_user(cluster: Cluster) -> None:
    """This includes methods that are added later. Only a log-in needs no user."""

    async def methods() -> set[str]:
        return {*Gateway(MemoryService())._methods}

    others = asyncio.run(methods()) - {f"/v3/{path}" for path, _ in CALLS.values()} - {"/v3/auth/authenticate"}
    answers = cluster.guarded.ask_all({path: {} for path in others})
    assert {path: answer for path, answer in answers.items() if not refused(answer)} == {}


# ---- a client with a wrong proof


def of_a_forger(cluster: Cluster) -> str:
    """Return a forged token: the name of root with the signature of another user's token."""
    return f"{cluster.root.partition('.')[0]}.{cluster.guarded.token('app', PASSWORD).partition('.')[2]}"


def of_a_user_with_a_new_password(cluster: Cluster) -> str:
    token = cluster.guarded.token("late", PASSWORD)
    cluster.as_root("/v3/auth/user/changepw", name="late", password=PASSWORD)
    return token


def of_a_deleted_user(cluster: Cluster) -> str:
    """Return a token of a deleted user. A new user with the same name and password exists."""
    token = cluster.guarded.token("gone", PASSWORD)
    cluster.as_root("/v3/auth/user/delete", name="gone")
    cluster.as_root("/v3/auth/user/add", name="gone", password=PASSWORD)
    cluster.as_root("/v3/auth/user/grant", user="gone", role="gone")
    return token


# Each of these attempts uses another method, because the same refusal of the same method is logged once a minute.


@pytest.mark.parametrize(
    ("token", "attempt"),
    [(of_a_forger, "read"), (of_a_user_with_a_new_password, "write"), (of_a_deleted_user, "delete")],
)
def test_an_invalid_token_is_refused(token: Callable[[Cluster], str], attempt: str, cluster: Cluster) -> None:
    path, body = CALLS[attempt]
    presented = token(cluster)
    assert cluster.guarded.ask(f"/v3/{path}", body, token=presented)["message"] == INVALID_TOKEN.message
    assert cluster.logged("cluster.request_refused", method=f"/v3/{path}", reason=INVALID_TOKEN.message)
    assert presented not in cluster.guarded.said()


@pytest.mark.parametrize(("name", "attempt"), [("stranger", "read"), (OWN_USER, "write")])
def test_a_certificate_without_a_user_is_refused(name: str, attempt: str, cluster: Cluster) -> None:
    """This is also true for the name that the balancer's own functions use."""
    path, body = CALLS[attempt]
    tls = cluster.guarded.tls(issued(common_name=name, usage="clientAuth"))
    assert refused(cluster.guarded.ask(f"/v3/{path}", body, tls=tls))
    assert cluster.logged("cluster.request_refused", method=f"/v3/{path}", user=name)


@pytest.mark.parametrize("name", ["app", "root", "stranger", OWN_USER])
def test_a_guessed_password_is_refused(name: str, cluster: Cluster) -> None:
    guess = {"name": name, "password": "a-guess-to-hide"}
    assert cluster.guarded.ask("/v3/auth/authenticate", guess)["message"] == LOGIN_FAILED.message
    assert cluster.logged("cluster.request_refused", method="/v3/auth/authenticate", user=name)
    assert "a-guess-to-hide" not in cluster.guarded.said()


@pytest.mark.parametrize(
    ("pair", "reason"),
    [
        (lambda: issued(common_name="root", usage="clientAuth", expired=True), "certificate has expired"),
        (lambda: issued(common_name="root", usage="clientAuth", ca="another authority"), "unable to get local issuer"),
    ],
    ids=["expired", "of another authority"],
)
def test_a_wrong_certificate_gets_no_connection(pair: Callable[[], Pair], reason: str, cluster: Cluster) -> None:
    tls = cluster.guarded.tls(pair())
    with pytest.raises(NotReachedError):
        cluster.guarded.run(lambda client: client.get(KEY), user="", tls=tls, **once())
    assert cluster.logged("member.client_refused", client="127.0.0.1", reason=reason)


async def read_without_tls(port: int) -> None:
    async with Coordination(f"http://127.0.0.1:{port}", **once()) as client:
        await client.get(KEY)


def test_a_port_with_tls_does_not_serve_plain_http(cluster: Cluster) -> None:
    with pytest.raises((RefusedError, NotReachedError)):
        asyncio.run(read_without_tls(cluster.client_port))
    assert cluster.logged("member.client_refused", reason="does not use TLS")


# ---- a program at the port of the members


def security(**certificate: Any) -> Security:
    return Security(tls=UncheckedTls(issued("127.0.0.1", **certificate)))


@pytest.mark.parametrize(
    ("credentials", "reason"),
    [
        (Security, "connections without TLS are refused"),
        (lambda: security(expired=True), "expired"),
        (lambda: security(ca="another authority"), "was not signed by an authority"),
        (lambda: security(usage="clientAuth", common_name="root"), "is only for clients"),
    ],
    ids=["without a certificate", "expired", "of another authority", "of a client"],
)
def test_a_stranger_cannot_join_vote_or_append(
    credentials: Callable[[], Security], reason: str, cluster: Cluster
) -> None:
    """The stranger knows the identity of the member n2, and claims to be this member."""
    origin = load_origin(OsDisk(str(cluster.guarded.folder / "n2" / "data")))
    assert origin is not None
    (target,) = (int(member["ID"]) for member in cluster.members if member["name"] == "n1")
    address = f"127.0.0.1:{cluster.guarded.peers['n1']}"
    own, entry = origin.node_id, Entry(TERM, TERM)
    vote = VoteRequest(sender=own, to=target, term=TERM, last_index=TERM, last_term=TERM)
    append = Append(sender=own, to=target, term=TERM, previous_index=0, previous_term=0, commit=0, entries=(entry,))

    async def attempt() -> None:
        peers = Peers(
            PeerIdentity(origin.cluster_id, origin.node_id, origin.uuid, "n2", engine=chosen_engine()),
            on_frame=lambda _sender, _frame: None,
            on_ask=lambda _: Answer("n2", origin.uuid, origin.cluster_id),
            security=credentials(),
        )
        try:
            async with asyncio.timeout(PATIENCE):
                with pytest.raises(PeerError):
                    await peers.ask(address, Ask("n2", origin.uuid))
                peers.set_members({target: Member(target, "n1", address, bytes(16))})
                while not peers.counters[target].refused:
                    peers.send(target, vote)
                    peers.send(target, append)
                    await asyncio.sleep(0.01)
            assert peers.counters[target].sent == 0
        finally:
            await peers.close()

    asyncio.run(attempt())
    assert cluster.logged("peer.refused", refused_by="us", reason=reason)


# ---- recorded traffic


def answer_to(port: int, recorded: bytes) -> bytes:
    """Send the same bytes again, and return what comes back until the connection ends."""
    with closing(socket.create_connection(("127.0.0.1", port), PATIENCE)) as sock:
        sock.sendall(recorded)
        answer = b""
        try:
            while data := sock.recv(65536):
                answer += data
        except ConnectionResetError:
            pass
        return answer


def test_recorded_messages_are_refused_when_they_are_sent_again(cluster: Cluster) -> None:
    through_relay = f"https://127.0.0.1:{cluster.clients.port}"

    async def write() -> None:
        async with Coordination(through_relay, user="app", password=PASSWORD, tls=cluster.guarded.tls()) as client:
            await client.delete("/app/none")

    asyncio.run(write())
    answer_to(cluster.client_port, bytes(cluster.clients.sent[-1]))
    assert cluster.logged("member.client_refused", reason="its handshake failed")
    cluster.guarded.daemons["n1"].forget()
    established = max(cluster.relays["n1"].sent, key=len)  # a member gives up a handshake that takes too long
    answer_to(cluster.guarded.peers["n1"], bytes(established[:16_384]))
    assert cluster.logged("peer.refused", refused_by="us", reason="TLS")


def test_recorded_traffic_contains_nothing_in_clear_text(cluster: Cluster) -> None:
    """This is true for the traffic between members, and between a client and a member."""

    relay = cluster.clients

    async def use() -> None:
        url, tls = f"https://127.0.0.1:{relay.port}", cluster.guarded.tls()
        async with Coordination(url, user="app", password=PASSWORD, tls=tls, timeout=PATIENCE) as client:
            await client.put(KEY, VALUE)
            async with client.lock("/app/lock"):
                await client.get(KEY)

    asyncio.run(use())
    secrets = [form for each in (KEY, VALUE, PASSWORD) for form in (each.encode(), text(each).encode()[:-4])]
    secrets.append(b"authorization")  # the name of the field with the token
    secrets += [f"127.0.0.1:{each.port}".encode() for each in cluster.relays.values()]  # members send their address
    for each in (relay, *cluster.relays.values()):
        recorded = each.recorded()
        assert len(recorded) > 2000
        assert [secret for secret in secrets if secret in recorded] == []
    # Check the test itself: without TLS, the relay records these secrets.
    with pytest.raises((RefusedError, NotReachedError)):
        asyncio.run(read_without_tls(relay.port))
    assert text(KEY).encode() in relay.recorded()
