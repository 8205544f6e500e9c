"""Pushes of secrets to scripted balancers, on a virtual clock."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from balancer.admin.authors import Author
from balancer.admin.change_requests import BadRequestError
from balancer.admin.changes import RefusedChangeError
from balancer.admin.secrets import CHANGE_BYTES, TOTAL_BYTES, SecretsChange
from balancer.admin.shared_config import Base, Push, PushRequest
from balancer.admin.tokens import Tokens
from balancer.config.reading.shared_parts import SECRETS
from balancer.credentials.cluster_token import ClusterToken
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet import keys
from balancer.fleet.protection import Keyring
from balancer.fleet.renewal import Renewal
from balancer.fleet.saved.saved_shared import Copy
from balancer.fleet.shared_config.orders import Order, Verdict
from balancer.fleet.shared_config.rollout import Balancers, Rollout
from balancer.fleet.shared_config.secret_changes import changed_text, check_certificates, validate
from balancer.fleet.shared_config.secret_text import secrets_in
from balancer.fleet.shared_config.stored_secrets import StoredSecrets
from tests.support.network.certificates import authority, issued
from tests.unit.fleet.virtual_store import Store, run, watching

SIGNERS = Tokens("0123456789abcdef" * 2)
PREFIX = keys.SECRETS.prefix
OLD, BOTH, NEW = ClusterToken(("old",)), ClusterToken(("new", "old")), ClusterToken(("new",))


class Cluster:
    def __init__(self, store: Store) -> None:
        self.keys = store.keys("n1")
        self.client = self.keys.link.client
        self.known: Copy | None = None
        self.seen: list[bytes] = []  # all values, also those of running pushes

    def stored(self, token: ClusterToken = OLD) -> StoredSecrets:
        return StoredSecrets(self.keys, Keyring(SIGNERS, token), self.known.text if self.known else "")

    async def _ask(self, _name: str, order: Order) -> Verdict:
        self.seen += [each.value for each in (await self.client.get_prefix("/")).kvs]
        if order.action != "settle":
            await self.stored().text_of_push(order.revision, order.digest)
        return Verdict()

    async def change(self, *remove: str, **put: bytes) -> Push:
        text = changed_text(self.known, SecretsChange(put=put, remove=remove), author="ann", time="")
        balancers = Balancers(
            running=lambda: ["n1"],
            reports=dict,
            missing=lambda: asyncio.sleep(0, []),
            unreached=lambda: asyncio.sleep(0, []),
            ask=self._ask,
        )
        rollout = Rollout(
            PushRequest(name=SECRETS, text=text),
            self.stored(),
            balancers,
            author=Author("ann", ""),
            base=Base(0, self.known.history[-1].digest if self.known else ""),
            known=self.known,
        )
        await rollout.run()
        self.known = await self.read()
        return rollout.push

    async def read(self, token: ClusterToken = OLD) -> Copy:
        snapshot = await self.stored().snapshot()
        history = self.stored().history_in(snapshot.histories[SECRETS])
        return Copy(history, await self.stored(token).text(SECRETS, history[-1], snapshot.revision))

    @property
    def contents(self) -> dict[str, bytes]:
        return {name: secret.content for name, secret in secrets_in(self.known.text).items()}


def test_secrets_are_stored_replaced_and_removed_and_never_visible() -> None:
    async def scenario(store: Store) -> None:
        cluster = Cluster(store)
        await cluster.change(a=b"PASSWORD!" * 3, b=b"\0\xff")
        assert "version 1 of the secrets is unchanged" in (await cluster.change(b=b"\0\xff")).summary
        await cluster.change("b", c=b"x" * CHANGE_BYTES)
        assert cluster.contents == {"a": b"PASSWORD!" * 3, "c": b"x" * CHANGE_BYTES}
        assert await cluster.client.get(PREFIX + "b") is None
        assert not [value for value in cluster.seen if b"PASSWORD" in value or b"UEFTU1dPUkQh" in value]

    run(scenario)


def test_a_change_that_was_overtaken_loses_no_secret() -> None:
    async def scenario(store: Store) -> None:
        first, late = Cluster(store), Cluster(store)
        await first.change(a=b"1")
        assert "have changed meanwhile" in (await late.change(b=b"2")).summary
        await late.change(b=b"2")
        assert late.contents == {"a": b"1", "b": b"2"}

    run(scenario)


@pytest.mark.parametrize("damage", ["deleted", "earlier", "swapped"])
def test_damaged_keys_are_not_used_and_the_next_change_repairs_them(damage: str) -> None:
    async def scenario(store: Store) -> None:
        cluster = Cluster(store)
        await cluster.change(a=b"1", b=b"2")
        earlier, other = [each.value for each in (await cluster.client.get_prefix(PREFIX)).kvs]
        await cluster.change(a=b"3")
        await cluster.client.delete(PREFIX + "a")
        if damage != "deleted":
            await cluster.client.put(PREFIX + "a", earlier if damage == "earlier" else other)
        with pytest.raises(UnreadableJsonError):
            await cluster.read()
        await cluster.change(b=b"2")
        assert cluster.contents == {"a": b"3", "b": b"2"}

    run(scenario)


def test_a_rotation_encrypts_all_again_without_a_new_version() -> None:
    async def scenario(store: Store) -> None:
        cluster = Cluster(store)
        await cluster.change(a=b"1", b=b"2")
        renewal = Renewal(store.keys("n1", token=watching(*BOTH.tokens)))
        assert [await renewal.renew() for _ in range(2)] == [2, 0]
        assert await cluster.read(NEW) == cluster.known
        with pytest.raises(UnreadableJsonError):
            await cluster.read(OLD)

    run(scenario)


@pytest.mark.parametrize(
    "change",
    [
        SecretsChange(),
        SecretsChange(put={"../a": b"1"}),
        SecretsChange(put={"a": b"1"}, remove=("a",)),
        SecretsChange(put={"a": b"1", "b": bytes(CHANGE_BYTES)}),
    ],
)
def test_a_bad_change_is_refused(change: SecretsChange) -> None:
    with pytest.raises(BadRequestError):
        validate(change)


def test_all_secrets_together_have_a_limit() -> None:
    with pytest.raises(RefusedChangeError, match="4 MiB together"):
        changed_text(None, SecretsChange(put={"a": bytes(TOTAL_BYTES + 1)}), author="", time="")


def test_a_working_certificate_is_not_replaced_by_one_that_its_clients_refuse() -> None:
    def refusal(old: bytes, new: bytes) -> str:
        current = Copy((SimpleNamespace(),), changed_text(None, SecretsChange(put={"a": old}), author="", time=""))
        try:
            check_certificates(current, SecretsChange(put={"a": new}), time.time())
        except RefusedChangeError as error:
            return str(error)
        return ""

    shop, other, wildcard = (issued(name).cert for name in ("shop.site.test", "other.test", "*.site.test"))
    expired, ca, next_ca = issued("shop.site.test", expired=True).cert, authority().cert, authority("next one").cert
    assert "has expired" in refusal(shop, ca + expired)
    assert "none of the hosts" in refusal(shop + ca, other)
    honest = [(shop, shop + ca), (shop, wildcard), (wildcard, shop), (expired, other), (ca, next_ca), (b"text", other)]
    honest += [(shop + other, expired + other), (issued("shop.site.test", "old.test").cert, shop)]
    assert [refusal(old, new) for old, new in honest] == [""] * len(honest)
