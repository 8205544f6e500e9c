"""The encryption of shared configurations in the store, on a virtual clock."""

import asyncio
from pathlib import Path

import pytest

from balancer.admin.authors import Author
from balancer.admin.shared_config import PushRequest
from balancer.admin.tokens import Tokens
from balancer.credentials.cluster_token import ClusterToken
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.key_space import KeySpace
from balancer.fleet.keys import TEXTS, VERSIONS
from balancer.fleet.protection import Keyring
from balancer.fleet.renewal import Renewal
from balancer.fleet.shared_config.orders import Order, Verdict, seal, unseal
from balancer.fleet.shared_config.rollout import Balancers, Rollout
from balancer.fleet.shared_config.stored_versions import StoredVersions
from balancer.fleet.token_watch import TokenWatch
from tests.unit.fleet.test_token_rotation import BOTH, NEW, OLD, watching
from tests.unit.fleet.virtual_store import Store, run

FIRST, SECOND = "notify: https://chat.test/PASSWORD-1\n", "notify: https://chat.test/PASSWORD-2\n"


class Balancer:
    def __init__(self, store: Store, watch: TokenWatch, admin_token: str | None = None) -> None:
        link = store.link("n1")
        self.client, self.wire = link.client, link.wire
        self.keys = KeySpace(link, watch, lambda: asyncio.sleep(0, self.signers))
        self.watch = watch
        self.admin_token = admin_token
        self.seen: list[bytes] = []  # all values during its pushes
        self.renewal = Renewal(self.keys)

    @property
    def signers(self) -> Tokens:
        return self.watch.signers(self.admin_token)

    @property
    def stored(self) -> StoredVersions:
        return StoredVersions(
            self.keys, Keyring(self.signers, self.watch.current, self.watch.is_admin_token(self.signers.full))
        )

    async def push(self, *texts: str, stored: StoredVersions | None = None) -> None:
        async def ask(_name: str, order: Order) -> Verdict:
            self.seen += [each.value for each in (await self.client.get_prefix("/")).kvs]
            if order.action != "settle":
                assert await self.stored.text_of_push(order.revision, order.digest) in texts
            return Verdict()

        def nobody():
            return asyncio.sleep(0, [])

        balancers = Balancers(running=lambda: ["n1"], reports=dict, missing=nobody, unreached=nobody, ask=ask)
        for text in texts:
            settings = {"author": Author("ann", ""), "base": None, "known": None}
            rollout = Rollout(PushRequest(name="site", text=text), stored or self.stored, balancers, **settings)
            await rollout.run()
            assert rollout.push.result == "done"

    async def renew(self) -> int:
        """Return the number of renewed texts."""
        before = await self.client.get_prefix(TEXTS.prefix)
        await self.renewal.renew()
        return len(set((await self.client.get_prefix(TEXTS.prefix)).kvs) - set(before.kvs))

    async def read(self, number: int) -> str:
        history = self.stored.history_in(await self.keys.read(VERSIONS, "site"))
        return await self.stored.text("site", history[number - 1])

    async def plain_texts(self) -> set[str]:
        return {kv.value.decode() for kv in (await self.client.get_prefix(TEXTS.prefix)).kvs if b"PASSWORD" in kv.value}


def test_a_text_is_never_visible_and_a_rotation_encrypts_all_versions_again(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        old = Balancer(store, watching(tmp_path, OLD))
        await old.push(FIRST, SECOND)
        assert old.seen
        assert not [value for value in old.seen if b"PASSWORD" in value]
        both = Balancer(store, watching(tmp_path, NEW, OLD))
        assert [await both.renew(), await both.renew()] == [2, 0]
        new = Balancer(store, watching(tmp_path, NEW))
        assert [await new.read(1), await new.read(2)] == [FIRST, SECOND]
        assert await new.plain_texts() == set()

        await new.renewal.renew()
        new.wire.requests.clear()
        await new.renewal.renew()
        assert len(new.wire.requests) == 2, "unchanged texts are not read again"

    run(scenario)


def test_plain_texts_open_and_only_the_token_that_has_signed_them_encrypts_them(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        balancer = Balancer(store, watching(tmp_path, OLD))
        await balancer.push(FIRST, stored=StoredVersions(balancer.keys, Keyring(balancer.signers)))
        assert await balancer.read(1) == FIRST
        assert await Balancer(store, watching(tmp_path, NEW)).renew() == 0
        assert await balancer.renew() == 1
        assert (await balancer.read(1), await balancer.plain_texts()) == (FIRST, set())

    run(scenario)


def test_a_balancer_without_the_token_gets_the_current_text_while_the_admin_token_signs(tmp_path: Path) -> None:
    async def scenario(store: Store) -> None:
        moved, former = Balancer(store, watching(tmp_path, NEW), "admin"), Balancer(store, TokenWatch(), "admin")
        moved.watch.prefer(None)
        await moved.push(FIRST, SECOND)
        assert await former.read(1) == FIRST

        moved.watch.prefer(BOTH.fingerprints[0])  # the other balancer has stopped
        assert (await moved.renew(), await moved.plain_texts()) == (2, set())

        moved.watch.prefer(None)
        moved.admin_token = None
        assert await moved.renew() == 0
        moved.admin_token = "admin"
        assert await moved.renew() == 1
        assert await former.read(2) == SECOND
        with pytest.raises(UnreadableJsonError, match="encrypted with a cluster token that is missing here"):
            await former.read(1)

    run(scenario)


@pytest.mark.parametrize("reads_aes", [True, False])
@pytest.mark.parametrize("token", [None, ClusterToken((OLD,))])
def test_a_verdict_opens_with_either_kind_of_token(token: ClusterToken | None, reads_aes: bool) -> None:
    order = Order("check", "site", 1, reads_aes=reads_aes)
    sealed = seal(Verdict(problems=("PASSWORD",)), order, Keyring(Tokens("admin"), token))
    assert list(unseal(sealed, Keyring(Tokens("admin"), BOTH)).problems) == ["PASSWORD"]
    assert "has changed" in unseal(sealed, Keyring(Tokens("other"), ClusterToken((NEW,)))).problems[0]
