"""A client without a credential has locks and its own keys. The balancers' keys, users and members are closed to it."""

import asyncio
import random
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import pytest

from balancer.cluster.api.json.gateway import Gateway
from balancer.cluster.store import large_deletions
from balancer.cluster.store.anonymous import OWN_NUMBERS
from balancer.cluster.store.refusals import CREDENTIAL_NEEDED, REMOTE_ANONYMOUS, USER_EMPTY
from balancer.credentials.rights import NamedCredential, Right
from balancer.transport.api.http_message import Client, Request, Response
from tests.support.cluster.admin_token import ADMIN_TOKEN
from tests.support.etcd.etcd_memory_service import MemoryService

SECRET, SECRET_KEY, DRAIN_KEY, LEASE = "0123456789abcdef", "/balancer/sessions", "/balancer/changes/app/a", 7
OTHERS = ("/a", "/balancer", "/balancer.", "/balancer0", "/z", "balancer/x")


def coded(text: str) -> str:
    return b64encode(text.encode()).decode()


def certified(*rights: Right) -> Client:
    return Client("192.0.2.1", "deploy", credential=NamedCredential("deploy", frozenset(rights)))


def between(key: str, end: str) -> dict[str, str]:
    return {"key": coded(key), "range_end": coded(end)}


ALL, OWN = between("\0", "\0"), between("/balancer/", "/balancer0")
THE_SECRET, THE_DRAIN = {"key": coded(SECRET_KEY)}, {"key": coded(DRAIN_KEY)}


class Member:
    def __init__(self) -> None:
        self.service = MemoryService()
        self._gateways = {False: Gateway(self.service), True: Gateway(self.service, own=True)}

    async def send(
        self, path: str, body: Any, *, token: str = "", own: bool = False, client: Client | None = None
    ) -> Response:
        headers = {"host": "127.0.0.1"} | ({"authorization": token} if token else {})
        client = client or Client("127.0.0.1")
        request = Request("POST", f"/v3/{path}", "1.1", headers, msgspec.json.encode(body), client=client)
        return await self._gateways[own](request)

    async def ask(self, path: str, body: Any, **caller: Any) -> Any:
        """Return the answer, or the first message of a stream."""
        text: Any = (await self.send(path, body, **caller)).body
        return msgspec.json.decode(text if isinstance(text, bytes) else await anext(text))

    async def fill(self) -> None:
        await self.ask("lease/grant", {"ID": LEASE, "TTL": 100}, own=True)
        await self.ask("kv/put", {"key": coded("/balancer/nodes/n1"), "lease": LEASE}, own=True)
        await self.ask("kv/put", THE_SECRET | {"value": coded(SECRET)}, own=True)
        await self.ask("kv/put", THE_DRAIN | {"value": coded("drained")}, own=True)
        for key in OTHERS:
            assert "header" in await self.ask("kv/put", {"key": coded(key), "value": coded(key)})

    async def own_keys(self) -> Any:
        return (await self.ask("kv/range", OWN, own=True))["kvs"]


def run(scenario: Callable[[Member], Awaitable[None]]) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(20):
            member = Member()
            await member.fill()
            await scenario(member)

    asyncio.run(bounded())


def keys_of(kvs: Any) -> list[str]:
    return [b64decode(kv["key"]).decode() for kv in kvs]


CLOSED = [
    ("kv/range", THE_SECRET),
    ("kv/range", THE_SECRET | {"revision": 3, "serializable": True}),
    ("kv/range", OWN),
    ("kv/range", between("/balancer/shared-texts/", "/balancer/shared-texts0")),
    ("kv/put", THE_DRAIN),
    ("kv/put", {"key": coded("/balancer/a-future-kind")}),
    ("kv/deleterange", THE_DRAIN),
    ("kv/deleterange", OWN),
    ("kv/txn", {"compare": [THE_SECRET | {"target": "VALUE", "result": "LESS", "value": coded("5")}]}),
    ("kv/txn", {"compare": [ALL | {"target": "VALUE", "result": "LESS", "value": coded("5")}]}),
    ("kv/txn", {"failure": [{"request_range": ALL}]}),
    ("kv/txn", {"success": [{"request_txn": {"success": [{"request_delete_range": ALL}]}}]}),
    ("kv/txn", {"success": [{"request_put": {"key": coded("/a")}}, {"request_range": THE_SECRET}]}),
    ("lease/revoke", {"ID": LEASE}),
    ("lease/keepalive", {"ID": LEASE}),
    ("lock/lock", {"name": coded("/balancer/duties/compaction")}),
    ("lock/unlock", THE_DRAIN),
    ("election/campaign", {"name": coded("/balancer/changes/app")}),
    ("election/proclaim", {"leader": THE_DRAIN | {"rev": 4}, "value": coded("x")}),
    ("election/resign", {"leader": THE_DRAIN | {"rev": 4}}),
    ("election/leader", {"name": coded("/balancer")}),
    ("election/observe", {"name": coded("/balancer")}),
    ("balancer/snapshot", {}),
    ("cluster/member/add", {"peerURLs": ["http://127.0.0.1:1"], "isLearner": True}),
    ("cluster/member/remove", {"ID": 1}),
    ("cluster/member/promote", {"ID": 1}),
    ("auth/user/add", {"name": "root", "password": "mine"}),
    ("auth/user/changepw", {"name": "root", "password": "mine"}),
    ("auth/role/add", {"name": "root"}),
    ("auth/enable", {}),
]


def test_the_keys_of_the_balancers_and_the_administration_need_a_credential() -> None:
    async def scenario(member: Member) -> None:
        before = await member.own_keys()
        for path, body in CLOSED:
            for token in ("", "a wrong token"):
                assert CREDENTIAL_NEEDED.message in str(await member.ask(path, body, token=token)), (path, body)
        for watched in (THE_SECRET, OWN):
            assert (await member.ask("watch", {"create_request": watched}))["result"]["canceled"]
        assert await member.own_keys() == before

    run(scenario)


@pytest.mark.parametrize(
    "caller", [{"token": ADMIN_TOKEN}, {"token": f"Bearer {ADMIN_TOKEN}"}, {"client": certified(Right.ADMIN)}]
)
def test_the_admin_token_or_the_right_admin_opens_everything(caller: Any) -> None:
    async def scenario(member: Member) -> None:
        assert (await member.ask("kv/range", ALL, **caller))["count"] == str(len(OTHERS) + 3)
        for path, body in CLOSED:
            if path not in ("lock/lock", "election/campaign", "election/observe"):  # they would wait
                assert CREDENTIAL_NEEDED.message not in str(await member.ask(path, body, **caller)), (path, body)

    run(scenario)


def test_the_admin_token_is_the_password_of_root_until_users_are_enabled() -> None:
    async def scenario(member: Member) -> None:
        for name, password in (("root", "wrong"), ("root", ""), ("app", ADMIN_TOKEN)):
            assert "token" not in await member.ask("auth/authenticate", {"name": name, "password": password})
        token = (await member.ask("auth/authenticate", {"name": "root", "password": ADMIN_TOKEN}))["token"]
        await member.ask("auth/user/add", {"name": "root", "password": "other"}, token=token)
        await member.ask("auth/user/grant", {"user": "root", "role": "root"}, token=token)
        assert "header" in await member.ask("auth/enable", {}, token=token)
        assert (await member.ask("kv/range", THE_SECRET, token=token))["message"] == USER_EMPTY.message
        assert "token" not in await member.ask("auth/authenticate", {"name": "root", "password": ADMIN_TOKEN})
        assert "kvs" in await member.ask("kv/range", THE_SECRET, token=token, client=Client("127.0.0.1", "root"))

    run(scenario)


def test_no_token_matches_before_the_balancer_has_named_one() -> None:
    async def scenario(member: Member) -> None:
        member.service.users.admin_token.digest = b""
        for token in ("", "Bearer ", ADMIN_TOKEN):
            assert (await member.ask("kv/range", THE_SECRET, token=token))["message"] == CREDENTIAL_NEEDED.message

    run(scenario)


def test_no_other_client_can_use_the_numbers_of_a_balancers_changes() -> None:
    """With them, a client could read the answers to the balancer, or make the cluster skip its next changes."""

    async def scenario(member: Member) -> None:
        session = (await member.ask("balancer/session", {}, own=True))["session"]
        mine = {"key": coded("/a"), "session": session}
        await member.ask("kv/put", mine | {"seq": 1000, "answered_below": 1000})
        change = THE_SECRET | {"value": coded("new"), "prev_kv": True, "session": session, "seq": 1}
        for _ in range(2):
            assert (await member.ask("kv/put", change, own=True))["prev_kv"]["value"] == coded(SECRET)
        for seq in (1, OWN_NUMBERS + 1):
            assert "prev_kv" not in await member.ask("kv/put", mine | {"seq": seq})
        assert "session" not in await member.ask("balancer/session", {}, token=ADMIN_TOKEN)

    run(scenario)


def test_drains_and_running_balancers_can_be_read() -> None:
    async def scenario(member: Member) -> None:
        assert keys_of((await member.ask("kv/range", THE_DRAIN))["kvs"]) == [DRAIN_KEY]
        nodes = between("/balancer/nodes/", "/balancer/nodes0")
        assert (await member.ask("kv/range", nodes))["count"] == "1"
        assert "canceled" not in (await member.ask("watch", {"create_request": nodes}))["result"]
        assert (await member.ask("lease/leases", {}))["leases"] == [{"ID": str(LEASE)}]

    run(scenario)


def test_a_wide_range_is_answered_as_by_a_store_without_the_keys_of_the_balancers() -> None:
    async def scenario(member: Member) -> None:
        plain, rng = Member(), random.Random(1)
        for key in (*("/unused",) * 3, *OTHERS):  # the same revisions
            await plain.ask("kv/put", {"key": coded(key), "value": coded(key)})
        for each in (member, plain):
            await each.ask("kv/deleterange", {"key": coded("/unused")})
        ranges = [ALL, between("/", "0"), between("/balancer", "/balances"), between(SECRET_KEY, "\0")]
        for _ in range(200):
            body = rng.choice([*ranges, between("/a", "/balancer/z")]) | {
                "limit": rng.randrange(5),
                "sort_order": rng.choice(["NONE", "NONE", "ASCEND", "DESCEND"]),
                "sort_target": rng.choice(["KEY", "KEY", "VALUE", "MOD"]),
                "count_only": rng.random() < 0.2,
                "min_mod_revision": rng.choice([0, 0, 7]),
            }
            got, expected = await member.ask("kv/range", body), await plain.ask("kv/range", body, own=True)
            assert got | {"header": 0} == expected | {"header": 0}, body

    run(scenario)


def test_deleting_all_keys_spares_those_of_the_balancers() -> None:
    async def scenario(member: Member) -> None:
        before = await member.own_keys()
        answer = await member.ask("kv/deleterange", ALL | {"prev_kv": True})
        assert (answer["deleted"], keys_of(answer["prev_kvs"])) == (str(len(OTHERS)), sorted(OTHERS))
        assert (await member.ask("kv/range", ALL, own=True))["kvs"] == before

    run(scenario)


@pytest.mark.parametrize("more_keys", [0, large_deletions.LARGE + 1])
@pytest.mark.parametrize("start_revision", [0, 1])
def test_a_watch_of_all_keys_gets_no_value_of_the_balancers(start_revision: int, more_keys: int) -> None:
    async def scenario(member: Member) -> None:
        for number in range(more_keys):
            await member.ask("kv/put", {"key": coded(f"/many/{number}")})
        watch = {"create_request": ALL | {"prev_kv": True, "start_revision": start_revision}}
        stream: Any = (await member.send("watch", watch)).body
        text = await anext(stream)
        await member.ask("kv/put", THE_SECRET | {"value": coded(SECRET)}, own=True)
        await member.ask("kv/deleterange", ALL, own=True)
        await member.ask("kv/put", {"key": coded("/last")})
        while coded("/last").encode() not in text:
            text += await anext(stream)
        events = [
            event for line in text.splitlines() for event in msgspec.json.decode(line)["result"].get("events", ())
        ]
        assert set(OTHERS) <= set(keys_of(event["prev_kv"] for event in events if "prev_kv" in event))
        assert coded(SECRET).encode() not in text
        assert more_keys or coded(SECRET_KEY).encode() not in text

    run(scenario)


def test_with_optional_certificates_another_machine_needs_a_credential_until_users_are_enabled() -> None:
    async def scenario(member: Member) -> None:
        member.service.users.anonymous_only_on_loopback = True
        far, read = Client("192.0.2.1"), {"key": coded("/a")}
        assert (await member.ask("kv/range", read, client=far))["message"] == REMOTE_ANONYMOUS.message
        assert (await member.ask("watch", {"create_request": read}, client=far))["result"]["canceled"]
        login = await member.ask("auth/authenticate", {"name": "root", "password": ADMIN_TOKEN}, client=far)
        assert "kvs" in await member.ask("kv/range", read, client=far, token=login["token"])
        for client in (certified(), Client("::1"), Client("::ffff:127.0.0.1")):
            assert "kvs" in await member.ask("kv/range", read, client=client)

    run(scenario)


@pytest.mark.parametrize(("key", "is_told"), [("balancer/x", True), (SECRET_KEY, False), ("/a", False)])
def test_a_turn_is_reported_only_in_a_queue_without_secret_keys(key: str, is_told: bool) -> None:
    async def scenario(member: Member) -> None:
        put = {"request_put": {"key": coded("k")}}
        answer = await member.ask("kv/txn", {"success": [put], "turn": coded(key), "wait_ms": 60_000})
        assert answer["succeeded"]
        assert ("token" in answer, "responses" in answer) == (is_told, not is_told)

    run(scenario)
