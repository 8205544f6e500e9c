"""The record of decisions: which of them apply, which of them a reload ends, and how they are saved."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from balancer.admin.changes import RefusedChangeError
from balancer.config import model
from balancer.daemon.saved_state import old_formats
from balancer.daemon.saved_state.saved_decisions import VERSION, from_bytes, to_bytes
from balancer.disk.saved_json import UnreadableJsonError
from balancer.fleet.decisions import record, untold_renames
from balancer.fleet.decisions.carrying import ABSENCE_MAX, carried_to, settled
from balancer.fleet.decisions.decision import Decision
from balancer.fleet.decisions.deployed import Deployed
from balancer.fleet.decisions.descriptions import overrides, words
from balancer.fleet.decisions.layers import Layers
from balancer.fleet.decisions.record import DecisionRecord
from balancer.fleet.decisions.untold_renames import Site
from tests.support.daemons.admin_address import backend, decided, file_of, pools_in

FILE = file_of(
    model.Pool(name="api", backends=(backend("a", weight=3), backend("b", port=9002))),
    model.Pool(name="web", backends=(backend("a"),)),
)
DRAIN = Decision(kind="drain", pool="api", name="a", entry=FILE.pools[0].backends[0])
WEIGHT = replace(DRAIN, kind="weight", weight=7)


def added(pool: str, entry: model.Backend) -> Decision:
    return Decision(kind="backend", pool=pool, name=entry.name, entry=entry)


def with_changed_backend(pool: str) -> DecisionRecord:
    """Return a record in which the added backend c has weight 5."""
    adding = added(pool, backend("c", port=1))
    return decided(FILE, adding, replace(adding, kind="weight", weight=5))


def reloaded(live: DecisionRecord, file: model.Config, now: float = 0.0) -> tuple[DecisionRecord, list[str]]:
    live, ended = carried_to(live, pools_in(file), now)
    return settled(live), ended


def restarted(live: DecisionRecord, file: model.Config) -> DecisionRecord:
    return settled(carried_to(from_bytes(to_bytes(live)), pools_in(file))[0])


def says(live: DecisionRecord, pool: str = "api", name: str = "a") -> tuple[int | None, bool]:
    return Layers(live).weight(pool, name), Layers(live).drained(pool, name)


def with_api(*backends: model.Backend) -> model.Config:
    """Return the configuration of the file, but with these backends in its pool `api`."""
    return file_of(model.Pool(name="api", backends=backends), FILE.pools[1])


def names(config: model.Config, pool: str) -> list[str]:
    return [entry.name for entry in pools_in(config)[pool].backends]


# ---- decisions


def test_the_file_applies_if_there_are_no_decisions() -> None:
    live = DecisionRecord()
    assert not live
    assert (says(live), Layers(live).source("api", "a")) == ((None, False), "file")
    assert live.apply(FILE) is FILE
    assert list(words(live, {})) == []


def test_a_decision_applies_only_to_its_backend() -> None:
    live = decided(FILE, WEIGHT, DRAIN)
    assert says(live) == (7, True)
    assert says(live, "api", "b") == says(live, "web", "a") == (None, False)


def test_a_new_decision_does_not_modify_earlier_objects() -> None:
    before = decided(FILE, WEIGHT)
    decided(FILE, replace(WEIGHT, weight=9), DRAIN, added("api", backend("c")), after=before)
    assert (len(before), says(before)) == (1, (7, False))


def test_replaced_and_ended_decisions_leave_the_record() -> None:
    live = decided(FILE, WEIGHT, DRAIN, replace(WEIGHT, weight=9), replace(DRAIN, is_on=False))
    assert (len(live), says(live)) == (1, (9, False))


def test_a_full_record_takes_only_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record, "DECISIONS_MAX", 1)
    live = decided(FILE, DRAIN)
    with pytest.raises(RefusedChangeError, match="end some first"):
        live.with_decisions([WEIGHT])
    assert not decided(FILE, replace(DRAIN, is_on=False), after=live)


@pytest.mark.parametrize(("kind", "name"), [("block", "192.0.2.0/24"), ("maintenance", "shop")])
def test_a_restriction_outlasts_edits_and_restarts_until_its_time(kind: Any, name: str) -> None:
    live = restarted(decided(FILE, Decision(kind=kind, name=name, until=100.0)), file_of())
    assert [each.name for each in live.restrictions(99.0)] == [name]
    assert live.restrictions(100.0) == list(words(live, {}, 100.0)) == []
    assert not reloaded(live, FILE, 100.0)[0]


# ---- added backends


def test_an_added_backend_comes_after_the_backends_of_the_file() -> None:
    live = decided(FILE, added("api", backend("c")), added("web", backend("b")))
    assert names(live.apply(FILE), "api") == ["a", "b", "c"]
    assert names(live.apply(FILE), "web") == ["a", "b"]
    places = ("api", "c"), ("api", "b"), ("web", "b")
    assert [Layers(live).source(*place) for place in places] == ["api", "file", "api"]


@pytest.mark.parametrize("name", ["a", "c"])
def test_a_backend_cannot_be_added_with_a_name_in_use(name: str) -> None:
    with pytest.raises(RefusedChangeError, match=f"`{name}`"):
        with_changed_backend("api").check_new_backend(FILE.pools[0], backend(name))


@pytest.mark.parametrize(
    ("change", "told"), [({"host": "backend"}, "host to send"), ({"tls": model.PoolTls()}, "no name to verify")]
)
def test_an_added_backend_must_be_valid_by_the_rules_of_the_file(change: dict[str, object], told: str) -> None:
    plain = model.Pool(name="api")
    strict = replace(plain, **change)
    entry = model.Backend(name="u", path="/run/u")
    with pytest.raises(RefusedChangeError, match=told):
        DecisionRecord().check_new_backend(strict, entry)
    live, ended = reloaded(decided(file_of(plain), added("api", entry)), file_of(strict))
    assert not live
    assert told in ended[0]


# ---- reloads


def test_a_decision_survives_a_reload_that_does_not_change_its_entry() -> None:
    file = with_api(backend("new", port=1), backend("a", weight=3))
    live, ended = reloaded(decided(FILE, WEIGHT, DRAIN), file)
    assert (says(live), ended) == ((7, True), [])


@pytest.mark.parametrize(
    "entry",
    [
        backend("a", weight=4),
        backend("a", weight=7),
        backend("a", weight=3, port=9999),
        replace(backend("a", weight=3), backup=True),
        replace(backend("a", weight=3), max_connections=9),
    ],
    ids=["weight", "to the live weight", "address", "backup", "max_connections"],
)
def test_an_edit_ends_no_drain_and_only_a_new_weight_ends_the_live_weight(entry: model.Backend) -> None:
    live, ended = reloaded(decided(FILE, WEIGHT, DRAIN), with_api(entry))
    text = "pool api: backend a: its weight changed, so this setting ends: live weight 7 instead of 3"
    assert (says(live), ended) == (((7, True), []) if entry.weight == 3 else ((None, True), [text]))


@pytest.mark.parametrize("file", [with_api(backend("b", port=9002)), file_of()], ids=["backend", "pool"])
def test_a_removal_ends_a_drain_for_good_and_says_so(file: model.Config) -> None:
    gone, ended = reloaded(decided(FILE, DRAIN), file)
    assert ended == ["pool api: backend a: it was removed, so this setting ends: drained"]
    assert not reloaded(gone, FILE)[0]


def test_an_added_backend_survives_reloads_with_its_changes() -> None:
    live = with_changed_backend("api")
    for file in (with_api(), FILE):
        live, ended = reloaded(live, file)
        assert (names(live.apply(file), "api")[-1], says(live, "api", "c"), ended) == ("c", (5, False), [])


def test_a_backend_in_the_file_replaces_an_added_backend_of_the_same_name() -> None:
    file = with_api(backend("c", port=2))
    live, ended = reloaded(with_changed_backend("api"), file)
    assert [entry.port for entry in live.apply(file).pools[0].backends] == [2]
    assert (Layers(live).source("api", "c"), says(live, "api", "c")) == ("file", (5, False))
    assert len(ended) == 1


def test_an_added_backend_ends_with_its_pool() -> None:
    live, ended = reloaded(with_changed_backend("web"), file_of(FILE.pools[0]))
    assert not live
    assert ended == [
        "pool web: backend c: its pool was removed, so this setting ends: added, 127.0.0.1:1, weight 1",
        "pool web: backend c: it was removed, so this setting ends: live weight 5 instead of 1",
    ]


def test_every_difference_from_the_file_is_described() -> None:
    live = decided(FILE, added("web", backend("c", host="::1", port=80)), WEIGHT, DRAIN)
    assert list(words(live, {})) == [
        "pool web: backend c: added, [::1]:80, weight 1",
        "pool api: backend a: live weight 7 instead of 3",
        "pool api: backend a: drained",
    ]


# ---- the saved form


def test_saved_decisions_can_be_read_again() -> None:
    live = decided(FILE, WEIGHT, DRAIN, added("web", backend("c", host="::1", weight=0)))
    assert restarted(live, FILE) == live
    assert not from_bytes(to_bytes(DecisionRecord()))


def test_a_file_of_another_version_is_refused_with_its_number() -> None:
    data = b'{"version":%d,"anything":1}' % (VERSION + 1)
    with pytest.raises(UnreadableJsonError, match=f"it has version {VERSION + 1}"):
        old_formats.decisions(data)


SAVED = to_bytes(decided(FILE, WEIGHT, added("web", backend("c", weight=9))))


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
        old_formats.decisions(data)


@given(st.integers(0, len(SAVED) - 1), st.integers(0, 255))
def test_a_file_with_any_changed_byte_is_read_or_refused(at: int, byte: int) -> None:
    data = SAVED[:at] + bytes([byte]) + SAVED[at + 1 :]
    try:
        live = old_formats.decisions(data)
    except UnreadableJsonError:
        return
    live, _ = reloaded(live, FILE)
    live.apply(FILE)
    list(words(live, pools_in(FILE)))


# ---- together with the decisions of the cluster


def in_order(*decisions: Decision) -> DecisionRecord:
    live = DecisionRecord()
    for each in decisions:
        live = live.with_shared([each], 1) if each.is_shared else live.with_decisions([each])
        live, _ = reloaded(live, FILE)
    return live


def shared(decision: Decision, **changed: Any) -> Decision:
    return replace(decision, is_shared=True, id="shared", **changed)


@pytest.mark.parametrize(
    ("decisions", "weight", "by"),
    [
        ([], 3, None),
        ([WEIGHT], 7, "balancer"),
        ([replace(WEIGHT, weight=0)], 0, "balancer"),
        ([shared(WEIGHT, weight=3)], 3, "cluster"),
        ([WEIGHT, shared(WEIGHT, weight=0)], 0, "cluster"),
        ([WEIGHT, shared(WEIGHT, is_on=False)], 3, None),
        ([shared(WEIGHT, weight=5), WEIGHT], 7, "balancer"),
        ([shared(WEIGHT), replace(WEIGHT, is_on=False)], 3, None),
    ],
)
def test_the_last_weight_counts(decisions: list[Decision], weight: int, by: str | None) -> None:
    layers = Layers(in_order(*decisions))
    assert (layers.in_use("api", FILE.pools[0].backends[0]), layers.weight_by("api", "a")) == ((weight, False), by)


@pytest.mark.parametrize(
    ("decisions", "by"),
    [
        ([], ()),
        ([DRAIN], ("balancer",)),
        ([shared(DRAIN)], ("cluster",)),
        ([shared(DRAIN), DRAIN], ("balancer", "cluster")),
        ([DRAIN, shared(DRAIN)], ("cluster",)),
        ([DRAIN, shared(DRAIN, is_on=False)], ()),
        ([shared(DRAIN), replace(DRAIN, is_on=False)], ()),
    ],
)
def test_the_last_drain_or_undrain_counts(decisions: list[Decision], by: tuple[str, ...]) -> None:
    layers = Layers(in_order(*decisions))
    assert (layers.in_use("api", FILE.pools[0].backends[0]), layers.drained_by("api", "a")) == ((3, bool(by)), by)


@pytest.mark.parametrize(
    ("decision", "wanted"),
    [
        (replace(DRAIN, keep_sessions=True), "drain api a --keep-sessions"),
        (WEIGHT, "weight api a 7"),
        (Decision(kind="block", name="192.0.2.1", until=160.0), "block 192.0.2.1 --for 60s"),
    ],
)
def test_the_way_back_from_a_local_exception_ends_nothing_else(decision: Decision, wanted: str) -> None:
    shared = DecisionRecord().with_shared([replace(decision, is_shared=True, id="shared")], 1)
    live = decided(FILE, replace(decision, is_on=False, until=None), after=shared)
    (override,) = overrides(live, pools_in(FILE), 100.0)
    assert override.remedy == f"`balancer {wanted} --cluster`"


# ---- renames


def pools_of(*pools: str) -> model.Config:
    """In "q<p a1 c2<b", the pool q was p. It has the backend a at port 1, and at port 2 the backend c, which was b."""

    def entry(word: str) -> model.Backend:
        return model.Backend(name=word[0], host="h", port=int(word[1]), was=word[3:])

    return file_of(
        *(
            model.Pool(name=name[0], was=name[2:], backends=tuple(map(entry, backends)))
            for name, *backends in map(str.split, pools)
        )
    )


def drained_in(file: model.Config) -> DecisionRecord:
    return decided(file, Decision(kind="drain", pool="p", name="a", entry=file.pools[0].backends[0]))


def drained(live: DecisionRecord) -> str:
    return " ".join(pool + name for (pool, name), change in live.in_effect.items() if change.drained)


def refusals(live: DecisionRecord, old: model.Config, new: model.Config) -> list[str]:
    after = Site(carried_to(live, pools_in(new))[0], pools_in(new))
    return list(untold_renames.untold_renames(Site(live, pools_in(old)), after).values())


OLD = pools_of("p a1 b2", "o a1")


@pytest.mark.parametrize(
    ("new", "wanted"),
    [
        (["p c1<a b2", "o a1"], "pc"),
        (["p a3 b2", "o a1"], "pa"),
        (["q<p a1 b2", "o a1"], "qa"),
        (["q<p c1<a b2", "o a1"], "qc"),
        (["q<p a3 b2", "o a1"], "qa"),
        (["p b2", "o a1"], ""),
        (["o a1"], ""),
    ],
)
def test_a_drain_follows_its_name_and_a_told_rename(new: list[str], wanted: str) -> None:
    live, file = drained_in(OLD), pools_of(*new)
    kept, ended = reloaded(live, file)
    assert (drained(kept), bool(ended), refusals(live, OLD, file)) == (wanted, not wanted, [])
    assert drained(restarted(live, file)) == wanted


@pytest.mark.parametrize(
    ("new", "told"),
    [
        (["p c1 b2", "o a1"], 'add `was: "a"` to backend c'),
        (["q a1 b2", "o a1"], 'add `was: "p"` to pool q'),
        (["q c1 b2", "o a1"], 'add `was: "p"` to pool q and `was: "a"` to backend c'),
        (["p a3 c1", "o a1"], "is now backend c of pool p"),
        (["p b1 a2", "o a1"], "is now backend b of pool p. First run"),
        (["p a2", "o a1"], "its name would go to another server"),
        (["p b2", "r c1", "o a1"], "First run `balancer undrain p a`"),
    ],
)
def test_an_edit_that_parts_a_drain_from_its_server_is_refused(new: list[str], told: str) -> None:
    (refusal,) = refusals(drained_in(OLD), OLD, pools_of(*new))
    assert told in refusal


@pytest.mark.parametrize(("untold", "told", "wanted"), [("p c1 b2", "p c1<a b2", "pc"), ("q a1", "q<p a1", "qa")])
def test_a_start_keeps_and_reports_a_drain_whose_server_has_another_name(untold: str, told: str, wanted: str) -> None:
    file = pools_of(untold)
    live = restarted(drained_in(OLD), file)
    (problem,) = untold_renames.problems(Site(live, pools_in(file)))
    assert ("`was: " in str(problem), drained(live)) == (True, "")
    assert drained(reloaded(live, pools_of(told))[0]) == wanted


def test_a_drain_stays_when_the_was_line_is_deleted_and_when_the_older_file_returns() -> None:
    live = drained_in(OLD)
    for pool, wanted in (("q<p c1<a", "qc"), ("q c1", "qc"), ("p a1", "pa")):
        live, ended = reloaded(live, pools_of(pool))
        assert (drained(live), ended) == (wanted, [])


def test_the_rollback_of_a_renamed_pool_keeps_its_added_backend_and_its_deployment() -> None:
    old, new = pools_of("p a1"), pools_of("q<p a1")
    deployed = Deployed(backends=(backend("d"),), file=(), written=new.pools[0].backends)
    live = decided(new, added("q", backend("c", port=3)), after=DecisionRecord().with_deployed("q", deployed, was="p"))
    assert refusals(live, new, old) == []
    assert names(reloaded(live, old)[0].apply(old), "p") == ["d", "c"]


def test_a_pool_with_an_added_backend_needs_was_for_a_rename() -> None:
    live = decided(OLD, added("p", backend("c", port=3)))
    (refusal,) = refusals(live, OLD, pools_of("q a1 b2", "o a1"))
    assert 'add `was: "p"` to pool q' in refusal
    assert refusals(live, OLD, pools_of("o a1")) == []


def test_a_drain_is_not_lost_when_another_drained_backend_takes_its_name() -> None:
    old = pools_of("p a1 c2<b")
    drain = Decision(kind="drain", pool="p", name="c", entry=old.pools[0].backends[1])
    (refusal,) = refusals(decided(old, drain, after=drained_in(old)), old, pools_of("p c1 a2<b"))
    assert refusal.startswith("pool p: backend a is drained")


def test_a_server_that_has_got_the_name_of_a_replaced_one_still_serves_after_a_rename() -> None:
    written = OLD.pools[0].backends
    record = Deployed(backends=(backend("d"),), file=(), written=written, former=written)
    live, _ = reloaded(DecisionRecord().with_deployed("p", record), pools_of("p a3 b2"))
    renamed = pools_of("p c3<a b2")
    live, _ = reloaded(live, renamed)
    assert names(live.apply(renamed), "p") == ["c", "d"]
    assert [entry.port for entry in live.deployed["p"].former] == [1, 2]


def test_a_reload_names_a_removed_backend_as_its_file_did() -> None:
    renamed, _ = reloaded(drained_in(OLD), pools_of("p c1<a"))
    live, _ = reloaded(DecisionRecord(decisions=(replace(renamed.decisions[0], is_shared=True),)), OLD)
    (ended,) = reloaded(live, pools_of("p b2"))[1]
    assert ended.startswith("pool p: backend a: it was removed")


def test_the_drain_of_a_discovered_backend_waits_an_hour_and_goes_to_no_other_name() -> None:
    source = model.BackendsFrom(prefix="/p/")
    old, new = (file_of(replace(pools_of(text).pools[0], backends_from=source)) for text in ("p a1 b2", "p c1 b2"))
    assert refusals(drained_in(old), old, new) == []
    live = restarted(drained_in(old), new)
    assert drained(live) == ""
    assert drained(reloaded(live, old, ABSENCE_MAX - 1)[0]) == "pa"
    live, (ended,) = reloaded(live, old, ABSENCE_MAX)
    assert (len(live), "absent for too long" in ended) == (0, True)
