"""Users of the API: how they prove their identity, what other clients get, and what the log contains."""

import asyncio
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, cast

import msgspec
import pytest
from structlog.testing import capture_logs

from balancer.cluster.api import callers, service
from balancer.cluster.api.json import streams
from balancer.cluster.api.json.gateway import Gateway
from balancer.cluster.api.passwords import Passwords
from balancer.cluster.store.command import ANYONE, Caller
from balancer.cluster.store.requests import PutRequest, RangeRequest
from balancer.cluster.store.requests_of_users import AuthEnableRequest, AuthUserDeleteRequest, SetPassword
from balancer.transport.api.http_message import BodyStream, Client, Request, Response
from tests.support.cluster.admin_token import ADMIN_TOKEN
from tests.support.etcd.etcd_memory_service import MemoryService

DEADLINE = 20.0
SECRET = "the password of app"
EMPTY = "etcdserver: user name is empty"
DENIED = "etcdserver: permission denied"
INVALID = "etcdserver: invalid auth token"
WRONG = "etcdserver: authentication failed, invalid user ID or password"


def key(text: str) -> str:
    return b64encode(text.encode()).decode()


class Api:
    """A gateway with the users `root` and `app`. `app` may use the keys below /app/."""

    def __init__(self) -> None:
        self.service = MemoryService()
        self.service.users.passwords = Passwords(1)
        self.gateway = Gateway(self.service)
        self.own = Gateway(self.service, own=True)
        self.root = self.app = ""

    async def send(
        self, path: str, token: str | None = None, *, certificate: str = "", own: bool = False, **body: Any
    ) -> Response:
        headers = {"host": "127.0.0.1"} | ({} if token is None else {"authorization": token})
        client = Client("192.0.2.1", certificate)
        request = Request("POST", f"/v3/{path}", "1.1", headers, msgspec.json.encode(body), client=client)
        return await (self.own if own else self.gateway)(request)

    async def ask(self, path: str, token: str | None = None, **options: Any) -> tuple[int, Any]:
        """Return the status, and the error message or the answer. For a stream, this is the first message."""
        response = await self.send(path, token, **options)
        text = response.body
        if not isinstance(text, bytes):
            text = await anext(cast("AsyncIterator[bytes]", text))
        answer = msgspec.json.decode(text)
        if isinstance(answer.get("error"), dict):
            answer = answer["error"]
        return response.status, answer.get("message", answer)

    async def must(self, path: str, token: str | None = None, **options: Any) -> Any:
        status, answer = await self.ask(path, token, **options)
        assert status == 200, answer
        return answer

    async def log_in(self, name: str, password: str) -> str:
        return str((await self.must("auth/authenticate", name=name, password=password))["token"])

    async def prepare(self) -> None:
        await self.must("auth/user/add", ADMIN_TOKEN, name="root", password="of root")
        await self.must("auth/user/grant", ADMIN_TOKEN, user="root", role="root")
        await self.must("auth/user/add", ADMIN_TOKEN, name="app", password=SECRET)
        await self.must("auth/role/add", ADMIN_TOKEN, name="app")
        own = {"permType": "READWRITE", "key": key("/app/"), "range_end": key("/app0")}
        await self.must("auth/role/grant", ADMIN_TOKEN, name="app", perm=own)
        await self.must("auth/user/grant", ADMIN_TOKEN, user="app", role="app")
        await self.must("auth/enable", ADMIN_TOKEN)
        self.root, self.app = await self.log_in("root", "of root"), await self.log_in("app", SECRET)


def run(scenario: Callable[[Api], Awaitable[None]], *, prepared: bool = True) -> list[Any]:
    """Run a scenario and return the events of the log."""

    async def bounded() -> None:
        async with asyncio.timeout(DEADLINE):
            api = Api()
            if prepared:
                await api.prepare()
            await scenario(api)

    with capture_logs() as logged:
        asyncio.run(bounded())
    return logged


STRANGERS = [
    ("kv/put", {"key": key("/app/a")}),
    ("kv/range", {"key": key("/app/a")}),
    ("kv/range", {"key": key("/app/a"), "serializable": True}),
    ("kv/txn", {}),
    ("kv/compaction", {"revision": 1}),
    ("lease/grant", {"TTL": 5}),
    ("lease/revoke", {"ID": 5}),
    ("lease/keepalive", {"ID": 5}),
    ("lease/timetolive", {"ID": 5}),
    ("lease/leases", {}),
    ("lock/lock", {"name": key("/app/a")}),
    ("election/campaign", {"name": key("/app/a")}),
    ("election/observe", {"name": key("/app/a")}),
    ("balancer/peers", {}),
    ("balancer/session", {}),
    ("balancer/snapshot", {}),
    ("balancer/store", {}),
    ("balancer/zookeeper/sessions", {}),
    ("maintenance/status", {}),
    ("maintenance/transfer-leadership", {"targetID": 1}),
    ("cluster/member/list", {}),
    ("cluster/member/add", {"peerURLs": ["http://192.0.2.2:1"]}),
    ("auth/status", {}),
    ("auth/disable", {}),
    ("auth/user/add", {"name": "x"}),
    ("auth/user/get", {"name": ""}),
]


def test_requests_without_a_user_are_refused_and_logged() -> None:
    async def scenario(api: Api) -> None:
        before = api.service.machine.applied_index
        for path, body in STRANGERS:
            assert (await api.ask(path, **body))[1] == EMPTY, path
            assert (await api.ask(path, "guessed", **body))[1] == INVALID, path
            assert (await api.ask(path, certificate="guessed", **body))[1] == DENIED, path
        for token in (None, "guessed"):
            told = await api.must("watch", token, create_request={"key": key("/app/a"), "watch_id": 3})
            assert (told["result"]["created"], told["result"]["canceled"]) == (True, True)
        assert api.service.machine.applied_index == before

    logged = [event for event in run(scenario) if event["event"] == "cluster.request_refused"]
    paths = {f"/v3/{path}" for path, _ in STRANGERS}
    for reason in (EMPTY, INVALID, DENIED):
        found = [event["method"] for event in logged if event["reason"] == reason and event["method"] != "/v3/watch"]
        assert (len(found), set(found)) == (len(paths), paths)
    assert {event["client"] for event in logged} == {"192.0.2.1"}


@pytest.mark.parametrize("path", ["watch", "lease/keepalive"])
def test_a_stream_without_a_user_is_refused_if_its_body_does_not_arrive(
    path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without a time limit, such a request could keep a connection open by sending no body."""
    monkeypatch.setattr(streams, "REFUSED_WITHIN", 0.01)

    async def scenario(api: Api) -> None:
        silent = BodyStream(lambda: None)
        answer = await api.gateway(Request("POST", f"/v3/{path}", "1.1", {"host": "127.0.0.1"}, stream=silent))
        assert isinstance(answer.body, bytes)
        assert (DENIED if path == "watch" else EMPTY) in answer.body.decode()

    run(scenario)


def test_health_and_version_need_no_user() -> None:
    async def scenario(api: Api) -> None:
        for path in ("/health", "/version"):
            assert (await api.gateway(Request("GET", path, "1.1", {"host": "127.0.0.1"}))).status == 200

    run(scenario)


def test_a_user_proves_its_name_with_a_token_or_a_certificate() -> None:
    async def scenario(api: Api) -> None:
        put = {"key": key("/app/a")}
        for proof in (
            {"token": api.app},
            {"token": f"Bearer {api.app}"},
            {"token": f"bearer  {api.app}"},
            {"certificate": "app"},
        ):
            await api.must("kv/put", **proof, **put)
        assert await api.ask("kv/put", api.app, certificate="root", key=key("/b")) == (403, DENIED)
        await api.must("kv/put", api.root, certificate="app", key=key("/b"))
        assert await api.ask("kv/put", certificate=":balancer", key=key("/balancer/a")) == (403, DENIED)
        assert await api.ask("kv/put", certificate=":member", key=key("/balancer/a")) == (403, DENIED)

    run(scenario)


def test_the_balancer_needs_no_login_for_its_own_keys() -> None:
    async def scenario(api: Api) -> None:
        await api.must("kv/put", own=True, key=key("/balancer/a"))
        await api.must("kv/compaction", own=True, revision=1)
        await api.must("maintenance/status", own=True)
        assert await api.ask("kv/put", own=True, key=key("/services/a")) == (403, DENIED)
        assert await api.ask("kv/range", own=True, key=key("/services/a")) == (403, DENIED)
        assert await api.ask("cluster/member/remove", own=True, ID=1) == (403, DENIED)
        api.service.let_own_parts_read([b"/services/"])
        await api.must("kv/range", own=True, key=key("/services/"), range_end=key("/services0"))
        assert await api.ask("kv/range", own=True, key=key("/services")) == (403, DENIED)
        assert await api.ask("kv/put", own=True, key=key("/services/a")) == (403, DENIED)
        watch = await api.must("watch", own=True, create_request={"key": key("/services/a")})
        assert "canceled" not in watch["result"]

    run(scenario)


def test_a_user_can_read_its_own_entry_and_root_can_read_all_entries() -> None:
    async def scenario(api: Api) -> None:
        assert (await api.must("auth/user/get", api.app, name="app"))["roles"] == ["app"]
        assert (await api.must("auth/role/get", api.app, role="app"))["perm"][0]["permType"] == "READWRITE"
        for path, body in (("user/get", {"name": "root"}), ("role/get", {"role": "root"}), ("user/list", {})):
            assert await api.ask(f"auth/{path}", api.app, **body) == (403, DENIED)
        assert (await api.must("auth/user/list", api.root))["users"] == ["app", "root"]
        assert (await api.must("auth/status", api.root))["enabled"] is True

    run(scenario)


def test_a_watch_ends_when_its_user_may_not_read_any_more() -> None:
    async def scenario(api: Api) -> None:
        async def begin() -> AsyncIterator[bytes]:
            response = await api.send("watch", api.app, create_request={"key": key("/app/a")})
            stream = cast("AsyncIterator[bytes]", response.body)
            assert b'"created":true' in await anext(stream)
            return stream

        for path, body in (
            ("role/revoke", {"role": "app", "key": key("/app/"), "range_end": key("/app0")}),
            ("user/changepw", {"name": "app", "password": "new"}),
        ):
            stream = await begin()
            waiting = asyncio.ensure_future(anext(stream))
            await api.must("auth/user/grant", api.root, user="root", role="app")  # this does not affect the watch
            await api.must("kv/put", api.root, key=key("/app/a"))
            assert b'"events"' in await waiting
            waiting = asyncio.ensure_future(anext(stream))
            await api.must(f"auth/{path}", api.root, **body)
            await api.must("kv/put", api.root, key=key("/app/a"))
            ended = msgspec.json.decode(await waiting)["result"]
            assert (ended["canceled"], ended["cancel_reason"], "events" in ended) == (
                True,
                f"rpc error: code = PermissionDenied desc = {DENIED}",
                False,
            )
            own = {"permType": "READWRITE", "key": key("/app/"), "range_end": key("/app0")}
            await api.must("auth/role/grant", api.root, name="app", perm=own)

    run(scenario)


def test_watches_without_a_user_end_when_users_are_enabled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service, "STREAMS_PER_TURN", 2)

    async def scenario(api: Api) -> None:
        await api.must("auth/disable", api.root)
        streams = [
            cast("AsyncIterator[bytes]", (await api.send("watch", create_request={"key": key("/app/a")})).body)
            for _ in range(5)
        ]
        for stream in streams:
            assert b'"created":true' in await anext(stream)
        waiting = [asyncio.ensure_future(anext(stream)) for stream in streams]
        await asyncio.sleep(0)
        await api.must("auth/enable", ADMIN_TOKEN)
        for ended in await asyncio.gather(*waiting):
            assert b'"canceled":true' in ended

    run(scenario)


def test_a_lock_passes_to_the_next_client_if_its_user_loses_the_rights() -> None:
    async def scenario(api: Api) -> None:
        held = (await api.must("lock/lock", api.root, name=key("/app/l")))["key"]
        waiting = asyncio.ensure_future(api.ask("lock/lock", api.app, name=key("/app/l")))
        while api.service.machine.space.count(b"/app/l/", b"/app/l0", 0) < 2:
            await asyncio.sleep(0)
        await api.must("auth/user/revoke", api.root, name="app", role="app")
        await api.must("lock/unlock", api.root, key=held)
        assert await waiting == (500, DENIED)
        await api.must("lock/lock", api.root, name=key("/app/l"))

    run(scenario)


def test_an_observer_without_rights_gets_the_reason() -> None:
    async def scenario(api: Api) -> None:
        assert await api.ask("election/observe", api.app, name=key("/other")) == (403, DENIED)

    run(scenario)


@pytest.mark.parametrize("path", ["cluster/member/add", "maintenance/transfer-leadership", "balancer/snapshot"])
def test_a_member_that_lags_behind_refuses_requests_that_have_no_user(
    path: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This member may not know yet that calls need a user."""

    async def scenario(api: Api) -> None:
        async def catch_up() -> None:
            api.service._apply(AuthEnableRequest(), Caller("root"))

        await api.must("auth/disable", api.root)
        monkeypatch.setattr(api.service, "catch_up", catch_up)
        assert await api.ask(path) == (400, EMPTY)

    run(scenario)


@pytest.mark.parametrize("change", [AuthUserDeleteRequest("app"), SetPassword("app", "")])
def test_a_member_that_lags_behind_refuses_an_old_password(change: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(api: Api) -> None:
        async def catch_up() -> None:
            api.service._apply(change, Caller("root"))

        monkeypatch.setattr(api.service, "catch_up", catch_up)
        assert await api.ask("auth/authenticate", name="app", password=SECRET) == (400, WRONG)

    run(scenario)


def test_a_client_with_a_certificate_notices_nothing_when_users_are_enabled(monkeypatch: pytest.MonkeyPatch) -> None:
    """The client may have sent its call before users were enabled."""

    async def scenario(api: Api) -> None:
        apply = api.service.apply

        async def late(request: Any, caller: Caller = ANYONE) -> Any:
            api.service._apply(AuthEnableRequest(), Caller("root"))
            return await apply(request, caller)

        monkeypatch.setattr(api.service, "apply", late)
        for path, body in (("kv/put", {"key": key("/app/a")}), ("lock/lock", {"name": key("/app/l")})):
            await api.must("auth/disable", certificate="root")
            await api.must(path, certificate="app", **body)
            await api.must("auth/disable", certificate="root")
            assert (await api.ask(path, **body))[1] == EMPTY
        assert api.service.machine.range(RangeRequest(b"/app/a")).kvs[0].version == 1  # the call was applied once

    run(scenario)


def test_listing_the_keys_of_a_lease_is_denied_if_another_user_has_just_added_a_key(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(api: Api) -> None:
        lease = {"ID": 5, "keys": True}

        async def remaining(number: int) -> int:
            api.service._apply(PutRequest(b"/others/key", lease=number), Caller("root"))
            return 1

        await api.must("lease/grant", api.app, ID=5, TTL=60)
        monkeypatch.setattr(api.service, "remaining", remaining)
        assert await api.ask("lease/timetolive", api.app, **lease) == (403, DENIED)

    run(scenario)


def test_tokens_are_ignored_if_the_cluster_has_no_users() -> None:
    """Clients that have logged in can continue when users are disabled."""

    async def scenario(api: Api) -> None:
        await api.must("auth/disable", api.root)
        await api.must("kv/put", api.app, key=key("/b"))
        await api.must("kv/put", certificate="unknown", key=key("/b"))
        assert (await api.ask("auth/authenticate", name="app", password=SECRET))[0] == 400
        await api.must("auth/enable", ADMIN_TOKEN)
        assert await api.ask("kv/put", api.app, key=key("/app/a")) == (401, INVALID)

    run(scenario)


def test_the_log_names_users_and_contains_no_secrets() -> None:
    async def scenario(api: Api) -> None:
        for name in ("app", "app", "no\x1bbody"):
            assert await api.ask("auth/authenticate", name=name, password="guessed") == (400, WRONG)
        await api.must("auth/user/changepw", api.root, name="app", password="another secret")
        assert await api.ask("kv/put", api.app, key=key("/app/a")) == (401, INVALID)
        assert api.app not in repr(api.service.machine.users.saved([]))
        assert SECRET not in repr(api.service.machine.users.saved([]))

    logged = run(scenario)
    changes = [event for event in logged if event["event"] == "cluster.was_administered"]
    assert [(event["method"], event["user"], event["subject"]) for event in changes[-1:]] == [
        ("/v3/auth/user/changepw", "root", "name app")
    ]
    refused = [event for event in logged if event["event"] == "cluster.request_refused"]
    assert [event["user"] for event in refused] == ["app", r"'no\x1bbody'", ""]  # each name is logged once
    for secret in (SECRET, "another secret", "guessed", "of root", "/app/a"):
        assert secret not in repr(logged)


def test_refused_clients_cannot_fill_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(callers, "QUIET_MAX", 3)

    async def scenario(api: Api) -> None:
        for number in range(20):
            await api.ask("auth/authenticate", name=f"guess-{number}", password="guessed")
        for path, body in STRANGERS * 2:
            await api.ask(path, **body)

    logged = [event["method"] for event in run(scenario) if event["event"] == "cluster.request_refused"]
    assert logged.count("/v3/auth/authenticate") == callers.NAMES_MAX
    assert len(logged) == callers.NAMES_MAX + 2


def test_the_log_has_the_same_method_name_for_a_percent_encoded_path() -> None:
    async def scenario(api: Api) -> None:
        for path in ("kv/put", "kv/%70ut", "%6Bv/put"):
            assert (await api.ask(path, key=key("/app/a")))[1] == EMPTY
        await api.must("auth/role/add", api.root, name="a\u202eb")  # after this character, a terminal writes backwards

    refused, added = run(scenario)[-2:]
    assert (refused["method"], added["subject"]) == ("/v3/kv/put", r"'name a\u202eb'")


@pytest.mark.parametrize(("name", "is_told"), [("/a", True), ("other/a", False), ("no-slash", False)])
def test_a_turn_reveals_only_keys_that_the_user_may_read(name: str, is_told: bool) -> None:
    async def scenario(api: Api) -> None:
        readable = {"permType": "READ", "key": key("/"), "range_end": key("0")}
        await api.must("auth/role/grant", api.root, name="app", perm=readable)
        for each in name, "/later":
            await api.must("kv/put", api.root, key=key(each))
        assert ("token" in await api.must("kv/txn", api.app, turn=key(name))) == is_told

    run(scenario)
