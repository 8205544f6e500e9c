"""The table of keys: its stored bytes, and a rotation of the token over all of its rows.

keys-0.10.0.jsonl has what release 0.10.0 has written with the token OLD, while each nonce was zero.
"""

import asyncio
import hashlib
import json
import os
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from balancer.admin.shared_config import Version
from balancer.admin.tokens import Tokens
from balancer.cluster.store import access_keys, anonymous
from balancer.cluster.store.responses import KeyValue
from balancer.credentials.cluster_token import ClusterToken, Purpose
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet import keys, values
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.key_space import KeySpace
from balancer.fleet.keys import PLAIN, TABLE, Key
from balancer.fleet.protection import Keyring, SealedField, Signed, SignedDecision, from_base64
from balancer.fleet.renewal import Renewal
from balancer.fleet.shared_config.orders import Order, Verdict, seal, unseal
from tests.unit.fleet.plain_host import PlainHost
from tests.unit.fleet.test_parts import running
from tests.unit.fleet.test_token_rotation import NEW, OLD
from tests.unit.fleet.virtual_store import Store, run, until, watching

RECORDED = [json.loads(line) for line in Path(__file__).with_name("keys-0.10.0.jsonl").read_text("utf-8").splitlines()]
VERDICT_OF_0_10 = (
    "AAAAAAAAAAAAAAAAAAAAALGNjCy7VyYqrB/Qn+N5yLPe1+MtPFzvgDkGIvx7M5j6KzXF73BqeEnvNveetJGhFlawlUtM85v4fNW8TrkgUT9XzQqA"
    "X7w9JaLbk3E8VGOLgqUwA9hawPo62XcAf884uCsjCw=="
)


def ring_of(token: str) -> Keyring:
    watch = watching(token)
    return Keyring(watch.signers(None), watch.current)


def row_of(stored: KeyValue) -> Key[Any]:
    if stored.key.decode() == keys.PUSH.prefix:
        return keys.PUSH if stored.create_revision == 10 else keys.SECRETS_PUSH
    return max((key for key in TABLE if stored.key.decode().startswith(key.prefix)), key=lambda key: len(key.prefix))


def has_fields_of(new: Any, old: Any) -> bool:
    """Whether `new` has the fields of `old` in their order. A later release may add fields."""
    if not isinstance(old, dict):
        return new == old
    return [name for name in new if name in old] == [*old] and all(has_fields_of(new[each], old[each]) for each in old)


@pytest.mark.parametrize("recorded", RECORDED, ids=lambda each: each["key"][10:40])
def test_the_stored_bytes_are_those_of_the_last_release(recorded: dict, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "urandom", bytes)
    data = recorded["text"].encode() if "text" in recorded else bytes.fromhex(recorded["hex"])
    stored = KeyValue(recorded["key"].encode(), recorded["create_revision"], version=recorded["version"], value=data)
    key, path, ring = row_of(stored), recorded["key"], ring_of(OLD)
    if key is keys.ANSWERS:
        stored = replace(stored, key=keys.ORDERS.at(f"n2/{key.name_of(stored)}").encode())
    value = key.decode(stored, ring)
    if isinstance(key.protection, SignedDecision):
        assert key.protection.sign(path, replace(value.decisions[0], signature=""), ring) == value.decisions[0]
    elif isinstance(key.protection, SealedField):
        sealed = from_base64(json.loads(data)["sealed"])
        assert key.protection.seal(path, key.protection.unseal(path, sealed, ring).value, ring) == sealed
    elif key is keys.PUSH or key is keys.TEXTS:
        assert value == b"routes: []\n"
    written = key.encode(value, stored, ring)
    if key in (keys.ORDERS, keys.REPORTS):  # they have got further fields
        assert has_fields_of(json.loads(written), json.loads(data))
    else:
        assert written == data


def test_only_release_0_10_gets_the_cipher_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "urandom", bytes)
    ring, verdict = Keyring(Tokens("admin")), Verdict(problems=["no"])
    of_0_10 = msgspec.json.decode('{"action": "check", "name": "site", "revision": 1}', type=Order)
    assert seal(verdict, of_0_10, ring) == VERDICT_OF_0_10
    assert unseal(VERDICT_OF_0_10, ring).problems == ["no"]
    sealed = from_base64(seal(verdict, replace(of_0_10, reads_aes=True), ring))
    assert ClusterToken(("admin",)).unseal(Purpose.SHARED, "verdict", sealed).value == msgspec.json.encode(verdict)


CONTENT = b'{"version":1}'
DIGEST = hashlib.sha256(CONTENT).hexdigest()


async def write_example(space: KeySpace, key: Key[Any]) -> str:
    """Return the name of the new key."""
    name = {keys.TEXTS: f"site/{DIGEST}"}.get(key, "" if key.pattern.islower() else "site")
    ring, path, value = await space.keyring(), key.at(name), CONTENT
    if key is keys.VERSIONS:
        value = values.Versions((Version(number=1, digest=DIGEST, time="", author=""),))
    elif isinstance(key.protection, SignedDecision):
        value = values.Change(decisions=(key.protection.sign(path, Decision(kind="backend", name="a"), ring),))
    elif isinstance(key.protection, SealedField):
        value = {"version": 1, "sealed": key.protection.seal(path, CONTENT, ring)}
    assert await space.write(key.put(name, value))
    return name


def content_of(key: Key[Any], stored: KeyValue, ring: Keyring) -> object:
    """Raises UnreadableJsonError if `ring` lacks the token."""
    path = stored.key.decode()
    if isinstance(key.protection, SignedDecision):
        [decision] = key.decode(stored).decisions
        key.protection.verify(path, decision, ring)
        return replace(decision, signature="")
    if isinstance(key.protection, SealedField):
        return key.protection.unseal(path, from_base64(json.loads(stored.value)["sealed"]), ring).value
    content = key.protection.unwrap(stored, ring).value
    if key is keys.TEXTS and content != CONTENT:
        raise UnreadableJsonError("it has another digest")
    return content


def test_a_rotation_renews_each_row_of_the_table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    added = Key("banners/NAME", values.Mark, "the example of extending.md", protection=Signed())
    monkeypatch.setattr(keys, "TABLE", (*TABLE, added))
    lasting = [key for key in keys.TABLE if not key.lease]  # the others end before a rotation does
    lasting.remove(keys.POSITION)  # it rises with the renewed decisions

    async def scenario(store: Store) -> None:
        old = store.keys("n0", token=watching(OLD))
        names = {key: await write_example(old, key) for key in lasting}
        before = {key: await old.read(key, name) for key, name in names.items()}
        host = PlainHost(store.link("n1", auto_compaction=False), tmp_path, watching(NEW, OLD))
        async with running(host):
            await until(lambda: any("no longer needed" in each.text for each in host.fleet.rotation.problems()))
        for key, name in names.items():
            after = await old.read(key, name)
            assert content_of(key, after, ring_of(NEW)) == content_of(key, before[key], ring_of(OLD)), key.pattern
            if key.protection is not PLAIN:
                with pytest.raises(UnreadableJsonError):
                    content_of(key, after, ring_of(OLD))

    run(scenario)


def test_a_rotation_vouches_for_nothing_that_a_stranger_has_written() -> None:
    async def scenario(store: Store) -> None:
        stranger = store.keys("n0", token=watching("another token"))
        names = {key: await write_example(stranger, key) for key in TABLE if not key.lease}
        before = await stranger.link.client.get_prefix("")
        assert await Renewal(store.keys("n1", token=watching(NEW, OLD))).renew() == 0
        assert (await stranger.link.client.get_prefix("")).kvs == before.kvs
        assert len(before.kvs) == len(names)

    run(scenario)


def test_a_signed_value_cannot_be_copied_or_brought_back() -> None:
    key = Key("banners/NAME", values.Count, "", protection=Signed())

    async def scenario(store: Store) -> None:
        space = store.keys("n1", "admin")
        client, ring = space.link.client, await space.keyring()

        def count(found: Any) -> list[keys.Put]:
            return [key.put("a", values.Count(count=getattr(key.value_in(found[key.at("a")], ring), "count", 0) + 1))]

        await asyncio.gather(*(space.update([key.at("a")], count) for _ in range(3)))
        stored = await space.read(key, "a")
        assert key.decode(stored, ring).count == 3
        for name in "ab":
            await client.put(key.at(name), stored.value)
            assert key.value_in(await space.read(key, name), ring) is None

    run(scenario)


def test_the_members_agree_with_the_table() -> None:
    public = {key.prefix.removeprefix(keys.ROOT).encode() for key in TABLE if key.is_public and key.root}
    assert public == set(anonymous._PUBLIC)
    theirs = access_keys.REVOKED, access_keys.REGISTRIES, access_keys.VOUCHERS
    assert (keys.REVOKED.prefix, keys.REGISTRIES.prefix, keys.VOUCHERS.prefix) == theirs


@pytest.mark.parametrize(
    ("text", "modules"),
    [
        ('"/balancer/', {"fleet/keys.py"}),
        ("except OutcomeUnknownError", {"fleet/key_space.py"}),
    ],
)
def test_only_one_module_has(project: Path, text: str, modules: set[str]) -> None:
    package = project / "balancer"
    files = [*package.glob("daemon/**/*.py"), *package.glob("fleet/**/*.py")]
    assert {str(path.relative_to(package)) for path in files if text in path.read_text("utf-8")} == modules
