"""Live weights, drains and added backends: which of them apply, which of them a reload ends, and how they are saved."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from balancer.admin.changes import RefusedChangeError, UnknownBackendError
from balancer.config import model
from balancer.config.renames import renames_in_file
from balancer.daemon.overrides.carrying import carried_to, with_copies
from balancer.daemon.overrides.descriptions import words
from balancer.daemon.overrides.layers import Layers
from balancer.daemon.overrides.live_changes import LiveChanges
from balancer.daemon.reloading.pool_table import PoolTable
from balancer.daemon.saved_state import old_formats
from balancer.daemon.saved_state.saved_changes import VERSION, from_bytes, renames_since, to_bytes
from balancer.daemon.saved_state.saved_json import UnreadableJsonError
from tests.support.daemons.admin_address import backend, file_of

FILE = file_of(
    model.Pool(name="api", backends=(backend("a", weight=3), backend("b"))),
    model.Pool(name="web", backends=(backend("a"),)),
)


def changed(name: str = "a", *, weight: int | None = None, drained: bool | None = None) -> LiveChanges:
    """Return live changes with one change, which is for a backend of the pool `api`."""
    return LiveChanges().with_change(FILE, "api", name, weight=weight, drained=drained)


def with_api(*backends: model.Backend) -> model.Config:
    """Return the configuration of the file, but with these backends in its pool `api`."""
    return file_of(model.Pool(name="api", backends=backends), FILE.pools[1])


def names(config: model.Config, pool: str) -> list[str]:
    return [entry.name for one in config.pools if one.name == pool for entry in one.backends]


# ---- changes


def test_the_file_applies_if_there_are_no_live_changes() -> None:
    live = LiveChanges()
    assert not live
    assert (live.weight("api", "a"), live.drained("api", "a"), Layers(live).source("api", "a")) == (None, False, "file")
    assert live.apply(FILE) is FILE
    assert list(words(live, {})) == []


def test_a_change_applies_only_to_its_backend() -> None:
    live = changed(weight=7, drained=True)
    assert (live.weight("api", "a"), live.drained("api", "a")) == (7, True)
    for pool, name in (("api", "b"), ("web", "a")):
        assert (live.weight(pool, name), live.drained(pool, name)) == (None, False)


def test_weight_and_drain_change_independently() -> None:
    live = changed(weight=7).with_change(FILE, "api", "a", weight=None, drained=True)
    assert (live.weight("api", "a"), live.drained("api", "a")) == (7, True)
    live = live.with_change(FILE, "api", "a", weight=0, drained=None)
    assert (live.weight("api", "a"), live.drained("api", "a")) == (0, True)
    live = live.with_change(FILE, "api", "a", weight=None, drained=False)
    assert (live.weight("api", "a"), live.drained("api", "a")) == (0, False)


def test_a_value_equal_to_the_configured_value_does_not_count_as_a_change() -> None:
    live = changed(weight=7, drained=True).with_change(FILE, "api", "a", weight=3, drained=False)
    assert not live
    assert not changed(weight=3)


def test_a_new_change_does_not_modify_earlier_objects() -> None:
    before = changed(weight=7)
    before.with_change(FILE, "api", "a", weight=9, drained=True)
    before.with_backend(FILE, "api", backend("c"))
    assert (len(before), before.weight("api", "a"), before.drained("api", "a")) == (1, 7, False)


@pytest.mark.parametrize(
    ("pool", "name", "code", "told"),
    [("apo", "a", "unknown_pool", "`api`, `web`"), ("api", "z", "unknown_backend", "`a`, `b`")],
)
def test_the_error_for_an_unknown_name_lists_the_known_names(pool: str, name: str, code: str, told: str) -> None:
    with pytest.raises(UnknownBackendError, match=f"there are: {told}$") as changing:
        LiveChanges().with_change(FILE, pool, name, weight=1, drained=None)
    with pytest.raises(UnknownBackendError, match=f"there are: {told}$") as deleting:
        LiveChanges().without_backend(FILE, pool, name)
    assert (changing.value.code, deleting.value.code) == (code, code)


def test_the_error_for_an_unknown_name_lists_only_a_few_of_many_names() -> None:
    many = with_api(*(backend(f"n{number}") for number in range(2000)))
    with pytest.raises(UnknownBackendError, match=r"`n4` and 1,995 more$"):
        LiveChanges().with_change(many, "api", "x", weight=1, drained=None)


# ---- added backends


def test_an_added_backend_comes_after_the_backends_of_the_file() -> None:
    live = LiveChanges().with_backend(FILE, "api", backend("c")).with_backend(FILE, "web", backend("b"))
    assert names(live.apply(FILE), "api") == ["a", "b", "c"]
    assert names(live.apply(FILE), "web") == ["a", "b"]
    assert (Layers(live).source("api", "c"), Layers(live).source("api", "b"), Layers(live).source("web", "b")) == (
        "api",
        "file",
        "api",
    )


def test_deleting_an_added_backend_also_deletes_its_live_changes() -> None:
    live = LiveChanges().with_backend(FILE, "api", backend("c")).with_change(FILE, "api", "c", weight=5, drained=True)
    assert (live.weight("api", "c"), live.drained("api", "c")) == (5, True)
    live = live.without_backend(FILE, "api", "c")
    assert not live
    assert live.apply(FILE) is FILE


@pytest.mark.parametrize("name", ["a", "c"])
def test_a_backend_cannot_be_added_with_a_name_in_use(name: str) -> None:
    live = LiveChanges().with_backend(FILE, "api", backend("c"))
    with pytest.raises(RefusedChangeError, match=f"`{name}`"):
        live.with_backend(FILE, "api", backend(name))


def test_a_backend_of_the_file_is_not_deleted() -> None:
    with pytest.raises(RefusedChangeError, match="drain it"):
        LiveChanges().without_backend(FILE, "api", "a")


@pytest.mark.parametrize(
    ("change", "told"), [({"host": "backend"}, "host to send"), ({"tls": model.PoolTls()}, "no name to verify")]
)
def test_an_added_backend_must_be_valid_by_the_rules_of_the_file(change: dict[str, object], told: str) -> None:
    plain = file_of(model.Pool(name="api"))
    strict = file_of(msgspec.structs.replace(plain.pools[0], **change))
    added = model.Backend(name="u", path="/run/u")
    with pytest.raises(RefusedChangeError, match=told):
        LiveChanges().with_backend(strict, "api", added)
    live, ended = carried_to(LiveChanges().with_backend(plain, "api", added), strict)
    assert not live
    assert told in ended[0]


# ---- reloads


def test_a_live_change_survives_a_reload_that_does_not_change_its_entry() -> None:
    live, ended = carried_to(changed(weight=7, drained=True), with_api(backend("new"), backend("a", weight=3)))
    assert (live.weight("api", "a"), live.drained("api", "a"), ended) == (7, True, [])


@pytest.mark.parametrize(
    "entry",
    [
        backend("a", weight=4),
        backend("a", weight=7),
        backend("a", weight=3, port=9999),
        msgspec.structs.replace(backend("a", weight=3), backup=True),
        msgspec.structs.replace(backend("a", weight=3), max_connections=9),
    ],
    ids=["weight", "to the live weight", "address", "backup", "max_connections"],
)
def test_an_edit_ends_no_drain_and_only_a_new_weight_ends_the_live_weight(entry: model.Backend) -> None:
    live, ended = carried_to(changed(weight=7, drained=True), with_api(entry))
    assert live.drained("api", "a")
    text = "pool api: backend a: its weight changed, so this setting ends: live weight 7 instead of 3"
    assert (live.weight("api", "a"), ended) == ((7, []) if entry.weight == 3 else (None, [text]))


def test_a_backend_that_returns_to_the_file_has_no_live_changes() -> None:
    gone, _ = carried_to(changed(weight=7, drained=True), with_api(backend("b")))
    back, _ = carried_to(gone, FILE)
    assert not back


def test_an_added_backend_survives_reloads_with_its_changes() -> None:
    live = LiveChanges().with_backend(FILE, "api", backend("c")).with_change(FILE, "api", "c", weight=5, drained=True)
    empty = with_api()
    for file in (empty, FILE):
        live, ended = carried_to(live, file)
        assert (names(live.apply(file), "api")[-1], live.weight("api", "c"), ended) == ("c", 5, [])


def test_a_backend_in_the_file_replaces_an_added_backend_of_the_same_name() -> None:
    live = (
        LiveChanges()
        .with_backend(FILE, "api", backend("c", port=1))
        .with_change(FILE, "api", "c", weight=5, drained=None)
    )
    file = with_api(backend("c", port=2))
    assert [entry.port for entry in live.apply(file).pools[0].backends] == [2]
    live, ended = carried_to(live, file)
    assert (Layers(live).source("api", "c"), live.weight("api", "c")) == ("file", 5)
    assert len(ended) == 1


def test_an_added_backend_ends_with_its_pool() -> None:
    live = LiveChanges().with_backend(FILE, "web", backend("c")).with_change(FILE, "web", "c", weight=5, drained=None)
    live, ended = carried_to(live, file_of(FILE.pools[0]))
    assert not live
    assert ended == ["pool web: backend c: this added backend ends with its pool"]


def test_every_difference_from_the_file_is_described() -> None:
    live = changed(weight=7, drained=True).with_backend(FILE, "web", backend("c", host="::1", port=80))
    assert list(words(live, {})) == [
        "pool web: backend c: added, [::1]:80, weight 1",
        "pool api: backend a: live weight 7 instead of 3, drained",
    ]


# ---- the saved form


def test_saved_changes_can_be_read_again() -> None:
    live = changed(weight=7, drained=True).with_backend(FILE, "web", backend("c", host="::1", weight=0))
    again = from_bytes(to_bytes(live))
    assert to_bytes(again) == to_bytes(live)
    assert (again.weight("api", "a"), again.drained("api", "a"), Layers(again).source("web", "c")) == (7, True, "api")
    assert again.apply(FILE) == live.apply(FILE)
    assert not from_bytes(to_bytes(LiveChanges()))


def test_a_file_of_another_version_is_refused_with_its_number() -> None:
    data = b'{"version":%d,"anything":1}' % (VERSION + 1)
    with pytest.raises(UnreadableJsonError, match=f"it has version {VERSION + 1}"):
        from_bytes(data)


SAVED = to_bytes(changed(weight=7).with_backend(FILE, "web", backend("c", weight=9)))


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"[]",
        b"\xff",
        b'{"version":1}',
        b'{"version":"1","changes":[],"added":[]}',
        SAVED.replace(b'"weight":7', b'"weight":70000'),
        SAVED.replace(b'"weight":9', b'"weight":-9'),
        SAVED.replace(b'"pool":"api"', b'"pool":"\xff"'),
    ],
)
def test_a_damaged_file_is_refused(data: bytes) -> None:
    with pytest.raises(UnreadableJsonError):
        old_formats.live_changes(data)


@given(st.integers(0, len(SAVED) - 1), st.integers(0, 255))
def test_a_file_with_any_changed_byte_is_read_or_refused(at: int, byte: int) -> None:
    data = SAVED[:at] + bytes([byte]) + SAVED[at + 1 :]
    try:
        live = old_formats.live_changes(data)
    except UnreadableJsonError:
        return
    carried_to(live, FILE)
    live.apply(FILE)


def test_the_end_of_a_drain_is_reported_when_its_backend_leaves_the_file() -> None:
    live = LiveChanges().with_change(FILE, "web", "a", weight=None, drained=True)
    without = msgspec.structs.replace(FILE.pools[0], backends=FILE.pools[0].backends[1:])
    live, ended = carried_to(live, file_of(without))
    assert not live
    assert ended == ["pool web: backend a: it was removed, so this setting ends: drained"]


# ---- together with the settings for the whole cluster


class Everywhere:
    """Settings for the whole cluster that are the same for every backend."""

    def __init__(self, said_weight: int | None, *, said_drained: bool, said_keeps: bool = False) -> None:
        self.said_weight = said_weight
        self.said_drained = said_drained
        self.said_keeps = said_keeps

    def weight(self, pool: str, name: str) -> int | None:
        return self.said_weight

    def drained(self, pool: str, name: str) -> bool:
        return self.said_drained

    def keeps_sessions(self, pool: str, name: str) -> bool:
        return self.said_keeps


@pytest.mark.parametrize(
    ("here", "everywhere", "weight", "by"),
    [
        (None, None, 3, None),
        (7, None, 7, "balancer"),
        (0, None, 0, "balancer"),
        (None, 5, 5, "cluster"),
        (7, 5, 5, "cluster"),
        (7, 0, 0, "cluster"),
        (0, 5, 5, "cluster"),
        (None, 3, 3, "cluster"),
        (7, 3, 3, "cluster"),
    ],
)
def test_a_shared_weight_overrides_a_local_weight_and_the_weight_in_the_file(
    here: int | None, everywhere: int | None, weight: int, by: str | None
) -> None:
    layers = Layers(changed(weight=here), Everywhere(everywhere, said_drained=False))
    assert layers.in_use("api", FILE.pools[0].backends[0]) == (weight, False)
    assert (layers.weight("api", "a") or weight, layers.weight_by("api", "a")) == (weight, by)


@pytest.mark.parametrize(
    ("here", "everywhere", "by"),
    [
        (False, False, ()),
        (True, False, ("balancer",)),
        (False, True, ("cluster",)),
        (True, True, ("balancer", "cluster")),
    ],
)
def test_a_backend_is_drained_by_a_local_or_a_shared_change(here: bool, everywhere: bool, by: tuple[str, ...]) -> None:
    layers = Layers(changed(drained=here), Everywhere(None, said_drained=everywhere))
    drained = here or everywhere
    assert layers.in_use("api", FILE.pools[0].backends[0]) == (3, drained)
    assert (layers.drained("api", "a"), layers.drained_by("api", "a")) == (drained, by)


def test_a_balancer_without_other_balancers_has_only_local_changes() -> None:
    live = changed(weight=7, drained=True).with_backend(FILE, "api", backend("c"))
    layers = Layers(live)
    assert (layers.weight("api", "a"), layers.drained("api", "a")) == (7, True)
    assert (layers.weight_by("api", "a"), layers.drained_by("api", "a")) == ("balancer", ("balancer",))
    assert (layers.weight_by("api", "b"), layers.drained_by("api", "b")) == (None, ())
    assert (layers.source("api", "a"), layers.source("api", "c")) == ("file", "api")


def test_restoring_the_configured_weight_ends_the_live_weight() -> None:
    live = changed(weight=7, drained=True).with_change(FILE, "api", "a", weight="file", drained=None)
    assert (live.weight("api", "a"), live.drained("api", "a")) == (None, True)
    assert list(live.in_effect) == [("api", "a")]


# ---- renames


def pools_of(*pools: str) -> model.Config:
    """In "p a1 b2", the pool p has the backend a at port 1 and the backend b at port 2."""
    return file_of(
        *(
            model.Pool(name=name, backends=tuple(model.Backend(name=n[0], host="h", port=int(n[1])) for n in backends))
            for name, *backends in map(str.split, pools)
        )
    )


@pytest.mark.parametrize(
    ("new", "drained", "without_inventory"),
    [
        (["p c1 b2", "o a1"], "pc", "pc"),
        (["p b1 a2", "o a1"], "pb", "pb"),
        (["p b2", "o a1"], "", ""),
        (["p a3 b2", "o a1"], "pa", "pa"),
        (["p a2", "o a1"], "", ""),
        (["p a3 c1", "o a1"], "pc", "pc"),
        (["q a1 b2", "o a1"], "qa", "oa qa"),
        (["q a1 b2", "r a1 b2", "o a1"], "qa ra", "oa qa ra"),
        (["p b2", "r c1", "o a1"], "rc", ""),
        (["o a1"], "", "oa"),
        (["q a3 b2", "o a1"], "qa", "oa"),
    ],
)
def test_a_drain_follows_its_server(new: list[str], drained: str, without_inventory: str) -> None:
    """A restart agrees with a reload, unless a release up to 0.8.0 has saved the drain."""
    old, file = pools_of("p a1 b2", "o a1"), pools_of(*new)
    live = LiveChanges().with_change(old, "p", "a", weight=None, drained=True)
    for renames, wanted in (
        (renames_in_file(old, file), drained),
        (renames_since(from_bytes(to_bytes(live, PoolTable(old).inventory)).inventory, file, file, {}), drained),
        (old_formats.guessed_renames(from_bytes(to_bytes(live)), file, {}), without_inventory),
    ):
        kept, ended = carried_to(live, file, renames)
        assert sorted(pool + name for pool, name in list(kept.in_effect) if kept.drained(pool, name)) == wanted.split()
        assert bool(ended) == (not wanted)


def test_after_a_restart_the_health_checks_tell_apart_two_pools_at_one_address() -> None:
    primary, replica, renamed = (
        msgspec.structs.replace(pools_of(f"{name} a1").pools[0], health_check=model.HealthCheck(role=role))
        for name, role in (("p", "primary"), ("r", "replica"), ("q", "replica"))
    )
    old, file = file_of(primary, replica), file_of(renamed)
    saved = from_bytes(
        to_bytes(LiveChanges().with_change(old, "r", "a", weight=None, drained=True), PoolTable(old).inventory)
    )
    kept, _ = carried_to(saved, file, renames_since(saved.inventory, file, file, {}))
    assert kept.drained("q", "a")


def test_a_backend_that_a_source_brings_during_a_restart_inherits_no_drain() -> None:
    source = model.BackendsFrom(prefix="/p/")
    file, old, new = (
        file_of(msgspec.structs.replace(pools_of(text).pools[0], backends_from=source))
        for text in ("p", "p a1 b2", "p c1 b2")
    )
    live = LiveChanges().with_change(old, "p", "a", weight=None, drained=True, registered=True)
    saved = from_bytes(to_bytes(live, PoolTable(old).inventory))
    kept, _ = carried_to(saved, new, renames_since(saved.inventory, file, new, {}))
    assert list(kept.changes) == [("p", "a")]
    assert kept.is_absent("p", "a")


def test_a_drain_of_all_balancers_becomes_a_drain_of_this_balancer_after_a_rename() -> None:
    old, file = pools_of("p a1 b2"), pools_of("p c1 d2")
    everywhere = LiveChanges().with_change(old, "p", "a", weight=4, drained=True)
    live, (text,) = with_copies(LiveChanges(), everywhere, file, renames_in_file(old, file))
    assert list(words(live, {})) == ["pool p: backend c: live weight 4 instead of 1, drained"]
    assert "now a setting of this balancer" in text


def test_the_saved_inventory_is_computed_again_only_if_a_pool_has_changed() -> None:
    table = PoolTable(FILE)
    first, pool = table.inventory, FILE.pools[0]
    table.update([msgspec.structs.replace(pool)])
    assert table.inventory is first
    table.update([msgspec.structs.replace(pool, backends=pool.backends[:1])])
    before, after = (msgspec.json.decode(each)["servers"] for each in (first, table.inventory))
    assert len(after) == len(before) - len(pool.backends) + 1
