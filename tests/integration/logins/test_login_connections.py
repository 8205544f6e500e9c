"""Some logins (NTLM, Negotiate) are valid for a whole connection. Only the client that logged in may use this
connection.
"""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.support.clients.http2_talk import Http2Client
from tests.support.daemons.scripted import Message, Origin, Scene, Talk, eventually, ok, request


class LoginServer:
    """A server that knows the user of each connection, as IIS does. Its answer contains the user's name."""

    def __init__(self, *, challenge: str, field: str = "Authorization", status: str = "401 Unauthorized") -> None:
        self.challenge, self.field, self.status = challenge, field, status
        self.users: dict[int, str] = {}
        self.origin = Origin()
        self.origin.fallback = self.answer

    def answer(self, talk: Talk, message: Message) -> bool:
        _, _, word = message.field(self.field).partition(" ")
        if word.startswith("proof-of-"):
            self.users[talk.number] = word.removeprefix("proof-of-")
        user = self.users.get(talk.number)
        body = (user or "who are you?").encode()
        talk.send(ok(body) if user else ok(body, self.challenge, status=self.status))
        return True


# They live as long as the process: where tests are spread over several, one may set the scene up more than once.
SERVERS = {
    "ntlm": LoginServer(challenge="WWW-Authenticate: NTLM"),
    "lower": LoginServer(challenge="www-authenticate: ntlm"),
    "choice": LoginServer(challenge='WWW-Authenticate: Basic realm="site", Negotiate'),
    "proxy": LoginServer(
        challenge="Proxy-Authenticate: NTLM", field="Proxy-Authorization", status="407 Proxy Authentication Required"
    ),
}
WITHOUT_LOGINS = Origin()


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    second = LoginServer(challenge="WWW-Authenticate: NTLM")
    ports = {name: [server.origin.port] for name, server in SERVERS.items()}
    ports["two"] = [SERVERS["ntlm"].origin.port, second.origin.port]
    ports["none"] = [WITHOUT_LOGINS.port]
    scene = Scene(
        {
            "listeners": {
                "plain": {"bind": "127.0.0.1:0", "http2": True},
                "behind": {"bind": "127.0.0.1:0", "trusted_proxies": ["127.0.0.1"]},
            },
            "routes": [{"name": name, "match": {"path_prefix": f"/{name}"}, "pool": name} for name in ports],
            "pools": {
                name: {
                    "backends": [f"127.0.0.1:{port}" for port in some],
                    "keepalive": {"max_idle": 1 if name == "none" else 100},
                }
                for name, some in ports.items()
            },
        },
        tmp_path_factory.mktemp("logins"),
    )
    yield scene
    scene.close()
    second.origin.close()


def says(client: Talk, path: str, *fields: str) -> str:
    return client.send(request(path, *fields)).response().body.decode()


@pytest.mark.parametrize(
    ("pool", "scheme"), [("ntlm", "NTLM"), ("lower", "ntlm"), ("choice", "Negotiate"), ("proxy", "NTLM")]
)
def test_only_the_client_that_logged_in_uses_the_connection_of_its_login(scene: Scene, pool: str, scheme: str) -> None:
    path, field = f"/{pool}", SERVERS[pool].field
    with scene.connect("plain") as alice, scene.connect("plain") as bob:
        assert says(alice, path, f"{field}: {scheme} hello") == "who are you?"
        assert says(bob, path) == "who are you?"  # not on Alice's connection, between the two steps of her login
        assert says(alice, path, f"{field}: {scheme} proof-of-alice") == "alice"
        assert says(bob, path) == "who are you?"
        assert says(alice, path) == "alice"
    assert scene.ask("plain", path).body == b"who are you?"


def test_a_login_is_valid_for_one_client_of_a_trusted_proxy_and_not_for_others(scene: Scene) -> None:
    alice, bob = "X-Forwarded-For: 192.0.2.1", "X-Forwarded-For: 192.0.2.2"
    with scene.connect("behind") as proxy:
        assert says(proxy, "/ntlm", alice, "Authorization: NTLM proof-of-alice") == "alice"
        assert says(proxy, "/ntlm", alice) == "alice"
        assert says(proxy, "/ntlm", bob) == "who are you?"
        assert says(proxy, "/ntlm", bob, "Authorization: NTLM proof-of-bob") == "bob"
        assert says(proxy, "/ntlm", alice) == "who are you?"


def test_clients_share_connections_to_a_server_that_ignores_their_login(scene: Scene) -> None:
    WITHOUT_LOGINS.on("/none", lambda talk, _: bool(talk.send(ok())))
    with ExitStack() as stack:
        clients = [stack.enter_context(scene.connect("plain")) for _ in range(8)]
        for client in clients:
            assert says(client, "/none", "Authorization: NTLM made-up") == "ok"
        assert eventually(lambda: WITHOUT_LOGINS.open_connections() <= len(scene.daemon.workers()))
        assert scene.metric("balancer_upstream_connections", pool="none", state="idle") >= 1


def test_clients_that_do_not_log_in_share_connections(scene: Scene) -> None:
    server = SERVERS["choice"]
    before = server.origin.open_connections()
    with ExitStack() as stack:
        for client in [stack.enter_context(scene.connect("plain")) for _ in range(8)]:
            assert says(client, "/choice") == "who are you?"
        assert server.origin.open_connections() <= before + len(scene.daemon.workers())


def test_a_login_that_the_server_did_not_request_also_reserves_the_connection(scene: Scene) -> None:
    with scene.connect("plain") as alice:
        assert says(alice, "/ntlm", "Authorization: Negotiate proof-of-alice") == "alice"
        assert scene.ask("plain", "/ntlm").body == b"who are you?"
        assert says(alice, "/ntlm") == "alice"


def test_a_client_that_logged_in_stays_at_the_same_server(scene: Scene) -> None:
    with scene.connect("plain") as alice:
        assert says(alice, "/two", "Authorization: NTLM hello") == "who are you?"
        assert says(alice, "/two", "Authorization: NTLM proof-of-alice") == "alice"
        assert [says(alice, "/two") for _ in range(5)] == ["alice"] * 5


def test_a_logged_in_connection_to_a_server_ends_when_its_client_disconnects(scene: Scene) -> None:
    server = SERVERS["ntlm"]
    with scene.connect("plain") as alice:
        assert says(alice, "/ntlm", "Authorization: NTLM proof-of-alice") == "alice"
        number = server.origin.seen("/ntlm")[-1].connection
        assert server.origin.talks[number - 1].sock.fileno() >= 0
    assert eventually(lambda: server.origin.talks[number - 1].sock.fileno() < 0)


@pytest.mark.parametrize("scheme", ["Basic", "Bearer"])
def test_clients_with_other_kinds_of_login_share_connections(scene: Scene, scheme: str) -> None:
    """They send their login with every request."""
    server = SERVERS["choice"]
    path = f"/choice/{scheme}"
    server.origin.on(path, lambda talk, _: bool(talk.send(ok())))
    for _ in range(3):
        scene.ask("plain", path, f"Authorization: {scheme} abc")
    assert len({message.connection for message in server.origin.seen(path)}) == 1


def test_a_logged_in_connection_that_the_server_closed_is_replaced(scene: Scene) -> None:
    server = SERVERS["ntlm"]
    with scene.connect("plain") as alice:
        assert says(alice, "/ntlm", "Authorization: NTLM proof-of-alice") == "alice"
        server.origin.talks[server.origin.seen("/ntlm")[-1].connection - 1].finish()
        assert eventually(lambda: says(alice, "/ntlm") == "who are you?")


def test_a_logged_in_connection_is_not_reused_after_the_backend_announced_its_close(scene: Scene) -> None:
    server, path = SERVERS["ntlm"], "/ntlm/hints"
    hints = b"HTTP/1.1 103 Early Hints\r\nConnection: close\r\n\r\n"
    server.origin.on(path, lambda talk, _: bool(talk.send(hints + ok())))
    with scene.connect("plain") as alice:
        for _ in range(2):
            alice.send(request(path, "Authorization: NTLM proof-of-alice"))
            assert alice.response().status == 200
    assert len({message.connection for message in server.origin.seen(path)}) == 2


def test_a_login_with_kerberos_over_http2_ends_with_its_request(scene: Scene) -> None:
    address = scene.daemon.address("plain")
    with Http2Client.connect(address) as alice, Http2Client.connect(address) as stranger:
        for _ in range(3):
            assert alice.ask("/choice", ("authorization", "Negotiate proof-of-alice")).body == b"alice"
            assert stranger.ask("/choice").status == alice.ask("/choice").status == 401
