"""Taking traffic needs a credential: the keys below a guarded prefix, also those that are older than the guard."""

from typing import Any

import msgspec
import pytest

from balancer.cluster.store import registration_rules
from balancer.cluster.store.access_keys import REGISTRIES, UNVOUCHED, VOUCHERS, Guard, Registry, revocation_key
from balancer.cluster.store.refusals import ADMIN_NEEDED, REGISTER_NEEDED, REVOKED
from balancer.credentials.rights import NamedCredential, Right
from balancer.transport.api.http_message import Client
from tests.support.cluster.admin_token import ADMIN_TOKEN
from tests.unit.cluster.api.json.test_anonymous import ALL, Member, between, certified, coded, run

PREFIX, LEASE = "/services/api/", 21
REGISTRAR = {"client": certified(Right.REGISTER)}


def pair(key: str, value: str = "10.0.0.5:80", **more: object) -> dict[str, object]:
    return {"key": coded(key), "value": coded(value), **more}


async def guard(member: Member, *prefixes: str, adopts: bool = False, balancer: str = "n1") -> None:
    guards = [Guard(each.encode(), member.service.machine.revision, adopts) for each in prefixes]
    value = msgspec.json.encode(Registry(guards=guards, upgraded_at=member.service.machine.revision * adopts)).decode()
    await member.ask("kv/put", pair(REGISTRIES + balancer, value), own=True)


async def register(member: Member, name: str = "a", **caller: Any) -> None:
    await member.ask("lease/grant", {"ID": LEASE, "TTL": 100}, **caller)
    assert "header" in await member.ask("kv/put", pair(PREFIX + name, lease=LEASE), **caller)


async def in_pool(member: Member) -> set[str]:
    member.service.let_own_parts_read([PREFIX.encode()])
    kvs = (await member.ask("kv/range", between(PREFIX, "/services/api0"), own=True)).get("kvs", ())
    used = {each["key"] for each in kvs if each["value"] != coded(UNVOUCHED.decode())}
    return {name for name in "abcdef" if coded(PREFIX + name) in used}


CHANGES = [
    ("kv/put", pair(PREFIX + "b")),
    ("kv/put", pair(PREFIX + "deep/b")),
    ("kv/put", {"key": coded(PREFIX + "a"), "ignore_value": True}),
    ("kv/put", pair("/mine", lease=LEASE)),
    ("kv/deleterange", {"key": coded(PREFIX + "a")}),
    ("kv/deleterange", between("/services/", "/services0")),
    ("kv/deleterange", between("/c", "\0")),
    ("kv/txn", {"failure": [{"request_txn": {"success": [{"request_put": pair(PREFIX + "b")}]}}]}),
    ("kv/txn", {"success": [{"request_delete_range": between("/s", "/t")}]}),
    ("lease/revoke", {"ID": LEASE}),
    ("lease/keepalive", {"ID": LEASE}),
    ("lock/lock", {"name": coded(PREFIX + "job"), "lease": LEASE}),
    ("lock/unlock", {"key": coded(PREFIX + "a")}),
    ("election/campaign", {"name": coded(PREFIX[:-1]), "value": coded("10.0.0.6:80")}),
]


@pytest.mark.parametrize(("path", "body"), CHANGES)
def test_only_a_registrar_changes_registrations(path: str, body: object) -> None:
    async def scenario(member: Member) -> None:
        await guard(member, PREFIX, balancer="another")
        await register(member, **REGISTRAR)
        for caller in ({}, {"client": certified()}, {"client": certified(Right.DEPLOY, Right.PUSH)}):
            assert REGISTER_NEEDED.message in str(await member.ask(path, body, **caller))
        assert await in_pool(member) == {"a"}
        if not path.startswith("election"):  # it would wait behind the registration
            assert "denied" not in str(await member.ask(path, body, **REGISTRAR))

    run(scenario)


def test_all_other_keys_stay_open_and_a_deletion_of_everything_spares_registrations() -> None:
    async def scenario(member: Member) -> None:
        await guard(member, PREFIX, "/services/api/inner/", "/a/")
        await register(member, token=ADMIN_TOKEN)
        others = ("/services/api", "/services/api0", "/services/api-2/a", "/a", "/zz/a")
        for key in others:
            assert "header" in await member.ask("kv/put", pair(key))
        assert "kvs" in await member.ask("kv/range", {"key": coded(PREFIX + "a")})
        await member.ask("kv/deleterange", ALL)
        assert [each["key"] for each in (await member.ask("kv/range", ALL))["kvs"]] == [coded(PREFIX + "a")]
        refused = await member.ask("kv/put", pair("/balancer/changes/app/a"), **REGISTRAR)
        assert refused["message"] == ADMIN_NEEDED.message
        await guard(member)
        assert "header" in await member.ask("kv/put", pair(PREFIX + "b"))

    run(scenario)


def test_a_key_from_before_the_guard_counts_only_if_a_registrar_has_written_its_value() -> None:
    async def scenario(member: Member) -> None:
        await member.ask("kv/put", pair(PREFIX + "a"))
        await member.ask("kv/put", pair(PREFIX + "b"), client=certified())
        await member.ask("kv/put", pair(PREFIX + "c"), **REGISTRAR)
        await member.ask("kv/put", pair(PREFIX + "d"), **REGISTRAR)
        await member.ask("kv/put", pair(PREFIX + "d", "10.6.6.6:80"))
        in_txn = {"success": [{"request_put": pair(PREFIX + "e", ' {"Addr": "10.0.0.5:80"}\n')}]}
        await member.ask("kv/txn", in_txn, token=ADMIN_TOKEN)
        assert await in_pool(member) == {"c", "e"}  # as the trial of a reload reads them
        await guard(member, PREFIX)
        assert await in_pool(member) == {"c", "e"}
        await member.ask("kv/put", pair(PREFIX + "a"), **REGISTRAR)
        await guard(member)
        await guard(member, PREFIX)  # a rollback and a push
        assert await in_pool(member) == {"a", "c", "e"}

    run(scenario)


def test_registrations_of_the_release_before_stay_and_can_be_renewed_but_not_ended() -> None:
    async def scenario(member: Member) -> None:
        await register(member)
        await guard(member, PREFIX, adopts=True)
        assert await in_pool(member) == {"a"}
        assert (await member.ask("lease/keepalive", {"ID": LEASE}))["result"]["TTL"] == "100"
        assert (await member.ask("lease/revoke", {"ID": LEASE}))["message"] == REGISTER_NEEDED.message
        await register(member, "b", **REGISTRAR)
        assert REGISTER_NEEDED.message in str(await member.ask("lease/keepalive", {"ID": LEASE}))
        await guard(member, adopts=True, balancer="later")  # its old member may have accepted that key
        assert "result" in await member.ask("lease/keepalive", {"ID": LEASE})
        assert "result" not in await member.ask("lease/keepalive", {"ID": 7})  # that of a balancer

    run(scenario)


def test_an_insecure_member_accepts_everybody() -> None:
    async def scenario(member: Member) -> None:
        member.service.programs.everybody_registers = True
        await register(member)
        await guard(member, PREFIX)
        await register(member, "b")
        assert await in_pool(member) == {"a", "b"}

    run(scenario)


def test_vouchers_have_a_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registration_rules, "VOUCHERS_MAX", 100)

    async def scenario(member: Member) -> None:
        for turn in range(3):
            puts = [{"request_put": pair(f"/other/{turn}/{number}")} for number in range(128)]
            assert "header" in await member.ask("kv/txn", {"success": puts}, **REGISTRAR)
        await register(member, **REGISTRAR)
        count = member.service.machine.space.count(VOUCHERS.encode(), VOUCHERS[:-1].encode() + b"0")
        assert (0 < count <= 228, await in_pool(member)) == (True, {"a"})

    run(scenario)


def test_a_revocation_ends_the_earlier_certificates_of_one_name() -> None:
    async def scenario(member: Member) -> None:
        async def is_accepted(name: str, *after: str) -> bool:
            client = Client("192.0.2.1", name, credential=NamedCredential(name, after=frozenset(after)))
            answer = await member.ask("kv/range", {"key": coded("/a")}, client=client)
            return answer.get("message") != REVOKED.message

        await member.ask("kv/put", pair(revocation_key("ci", "1")), own=True)
        assert [await is_accepted(name) for name in ("ci", "c", "ci/1", "ci2")] == [False, True, True, True]
        assert await is_accepted("ci", "1")
        member.service.users.revoked.report({"ci": frozenset("2")})  # the store has lost this one
        assert (await is_accepted("ci", "1"), await is_accepted("ci", "1", "2")) == (False, True)

    run(scenario)
