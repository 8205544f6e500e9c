"""First starts: whatever the members learn, and in any order, there is one cluster, and wiped voters do not vote."""

import itertools
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import msgspec
import pytest

from balancer.cluster.engine.log_entry import Membership
from balancer.cluster.member.bootstrap_rules import (
    Agree,
    Begin,
    Decision,
    NotAdmittedError,
    Origin,
    Own,
    Refuse,
    Wait,
    admitted,
    answer_of,
    decide,
    decode_members,
    encode_members,
    founding_id,
    membership_of,
    node_id_of,
)
from balancer.cluster.peers.frames import INT_MAX, Answer, Listed, Member, RestoredFrom

type Decide = Callable[[Own, Mapping[str, Answer]], Decision]


def uuid(name: str, incarnation: int = 0) -> bytes:
    return f"{name}/{incarnation}".encode().ljust(16, b".")


def address(name: str) -> str:
    return f"10.0.0.{name[1:]}:7001"


def names(count: int) -> list[str]:
    return [f"n{number + 1}" for number in range(count)]


def listed(of: Iterable[str]) -> tuple[Listed, ...]:
    return tuple(Listed(name, address(name)) for name in of)


def founders(uuids: Mapping[str, bytes]) -> tuple[Member, ...]:
    """Return the founders as members store them, with their node ids in the new cluster."""
    plain = [Member(0, name, address(name), of) for name, of in uuids.items()]
    number = founding_id(plain)
    return tuple(Member(node_id_of(number, one.uuid), one.name, one.address, one.uuid) for one in plain)


def agreed(name: str, uuids: Mapping[str, bytes], *, begun: bool = False) -> Origin:
    members = tuple(sorted(founders(uuids), key=lambda member: member.node_id))
    number = founding_id(members)
    return Origin(name, uuids[name], number, node_id_of(number, uuids[name]), members, begun)


def first(count: int) -> dict[str, bytes]:
    return {name: uuid(name) for name in names(count)}


def own_empty(count: int, *, join: bool = False, me: str = "n1") -> Own:
    return Own(Origin(me, uuid(me)), listed(names(count)), join)


# ---- ids


def test_every_founder_computes_the_same_founding_id() -> None:
    members = founders(first(3))
    assert len({founding_id(order) for order in itertools.permutations(members)}) == 1
    changed = [founding_id(founders({**first(3), "n2": uuid("n2", 1)})), founding_id(founders(first(2)))]
    assert founding_id(members) not in changed
    assert 1 <= founding_id(members) <= INT_MAX


def test_another_data_directory_or_another_cluster_gives_another_node_id() -> None:
    ids = {node_id_of(number, uuid("n1", incarnation)) for number in (1, 2) for incarnation in range(50)}
    assert len(ids) == 100
    assert all(1 <= node_id <= INT_MAX for node_id in ids)


def test_the_founders_begin_with_the_same_membership() -> None:
    begins = [Begin(agreed(name, first(3), begun=True)).membership() for name in names(3)]
    assert begins[0] == begins[1] == begins[2]
    assert len(begins[0].voters) == 3
    assert list(begins[0].voters) == sorted(begins[0].voters)
    assert {member.name for member in decode_members(begins[0].context)} == set(names(3))
    assert msgspec.msgpack.encode(begins[0]) == msgspec.msgpack.encode(begins[2])


def test_a_joining_member_begins_without_a_membership() -> None:
    joined = Origin("n4", uuid("n4"), 7, 8, founders(first(3)), begun=True, joined=True)
    assert Begin(joined).membership() == Membership()


def test_the_context_of_a_membership_contains_the_members() -> None:
    members = founders(first(3))
    assert set(decode_members(encode_members(members))) == set(members)
    assert encode_members(members) == encode_members(tuple(reversed(members))) == membership_of(members).context
    assert decode_members(b"") == ()


# ---- one decision, for every subset and state of the others


def other_states(name: str, count: int) -> dict[str, Answer | None]:
    """Return all answers that `n1` may get from the member `name`."""
    all_first = first(count)
    me_wiped = {**all_first, "n1": uuid("n1", 9)}
    it_wiped = {**all_first, name: uuid(name, 1)}
    third = next((one for one in reversed(names(count)) if one not in ("n1", name)), None)
    lists = listed(names(count))

    def begun(uuids: Mapping[str, bytes], number: int = 0) -> Answer:
        members = founders(uuids)
        return Answer(name, uuids[name], number or founding_id(founders(all_first)), True, members, lists)

    states: dict[str, Answer | None] = {
        "silent": None,
        "empty": Answer(name, uuid(name), listed=lists),
        "wiped": Answer(name, uuid(name, 1), listed=lists),
        "joins": Answer(name, uuid(name), listed=lists, join=True),
        "lists others": Answer(name, uuid(name), listed=(*lists, Listed("n9", address("n9")))),
        "agreed": answer_of(Own(agreed(name, all_first), lists)),
        "agreed, itself wiped before": answer_of(Own(agreed(name, it_wiped), lists)),
        "agreed with another me": answer_of(Own(agreed(name, me_wiped), lists)),
        "agreed among others": answer_of(Own(agreed(name, {**all_first, "n9": uuid("n9")}), lists)),
        "begun": begun(all_first),
        "begun with another me": begun(me_wiped),
        "begun without me": begun({one: all_first[one] for one in names(count)[1:]}),
        "begun elsewhere": begun({one: uuid(one, 5) for one in names(count)[1:]}, number=77),
    }
    if third is not None:
        wiped_third = {**all_first, third: uuid(third, 1)}
        states["agreed with a wiped third"] = answer_of(Own(agreed(name, wiped_third), lists))
    return states


def views(count: int, *, ordered: bool = True) -> Iterator[tuple[dict[str, str], dict[str, Answer]]]:
    """Yield all combinations of the others' answers. Without `ordered`, it does not matter who gives which answer."""
    others = names(count)[1:]
    tables = [other_states(name, count) for name in others]
    some = itertools.combinations_with_replacement(tables[0], count - 1) if not ordered else itertools.product(*tables)
    for chosen in some:
        states = dict(zip(others, chosen, strict=True))
        answers = {name: table[states[name]] for name, table in zip(others, tables, strict=True)}
        yield states, {name: answer for name, answer in answers.items() if answer is not None}


SIZES = [
    *(pytest.param(count, True, id=str(count)) for count in (1, 2, 3, 4)),
    pytest.param(5, False, id="5, who says what in one order"),
    pytest.param(5, True, id="5", marks=pytest.mark.full),
]
FOUNDABLE = {"empty", "wiped"}


def due_when_empty(count: int, states: dict[str, str], answers: dict[str, Answer]) -> Origin | type[Decision]:
    """Return what an empty member must do, according to the rules and not to the code."""
    if any(state.startswith("begun") for state in states.values()):
        return Refuse
    speakers = [answers[name] for name, state in states.items() if state.startswith("agreed")]
    if not speakers:
        if set(states.values()) <= FOUNDABLE:
            return agreed("n1", {"n1": uuid("n1"), **{name: answer.uuid for name, answer in answers.items()}})
        return Wait
    theirs = {member.name: member.uuid for member in speakers[0].members}
    consistent = (
        len({answer.cluster_id for answer in speakers}) == 1
        and set(theirs) == set(names(count))
        and theirs["n1"] == uuid("n1")
        and all(theirs[name] == answer.uuid for name, answer in answers.items())
    )
    return agreed("n1", theirs) if consistent else Wait


@pytest.mark.parametrize(("count", "ordered"), SIZES)
def test_an_empty_member_founds_a_cluster_only_together_with_all_members(count: int, ordered: bool) -> None:
    own = own_empty(count)
    seen: Counter[str] = Counter()
    for states, answers in views(count, ordered=ordered):
        decision = decide(own, answers)
        due = due_when_empty(count, states, answers)
        if isinstance(due, Origin):
            assert decision == Agree(due), states
        else:
            assert type(decision) is due, (states, decision)
        seen[type(decision).__name__] += 1
    assert seen["Begin"] == 0
    assert count == 1 or (seen["Agree"] and seen["Wait"] and seen["Refuse"]), seen


@pytest.mark.parametrize(("count", "ordered"), SIZES)
def test_a_founder_begins_when_all_founders_have_agreed_or_one_has_begun(count: int, ordered: bool) -> None:
    own = Own(agreed("n1", first(count)), listed(names(count)))
    for states, answers in views(count, ordered=ordered):
        decision = decide(own, answers)
        said = set(states.values())
        same = [name for name, answer in answers.items() if answer.uuid == uuid(name)]
        elsewhere = [name for name in same if answers[name].cluster_id not in (0, own.origin.cluster_id)]
        if said & {"begun with another me", "begun without me"}:
            assert isinstance(decision, Refuse), states
            assert "removed from its cluster" in decision.words
        elif "begun" in said or said <= {"agreed"}:
            assert decision == Begin(msgspec.structs.replace(own.origin, begun=True)), states
        elif elsewhere:
            assert isinstance(decision, Refuse), states
        else:
            assert isinstance(decision, Wait), states


@pytest.mark.parametrize(("count", "ordered"), SIZES)
def test_a_joining_member_begins_only_when_a_cluster_has_added_it(count: int, ordered: bool) -> None:
    own = own_empty(count, join=True)
    for states, answers in views(count, ordered=ordered):
        decision = decide(own, answers)
        clusters = {answer.cluster_id for answer in answers.values() if answer.begun}
        if len(clusters) > 1:
            assert isinstance(decision, Refuse), states
        elif "begun" in states.values():
            known = next(member for member in founders(first(count)) if member.name == "n1")
            assert isinstance(decision, Begin), states
            assert (decision.origin.node_id, decision.origin.joined) == (known.node_id, True)
        else:
            assert isinstance(decision, Wait), states


@pytest.mark.parametrize("count", [1, 3])
def test_a_member_that_belongs_to_a_cluster_starts_without_the_other_members(count: int) -> None:
    own = Own(agreed("n1", first(count), begun=True), listed(names(count)))
    assert all(decide(own, answers) == Begin(own.origin) for _, answers in views(count))


def test_a_wiped_voter_never_forms_a_cluster_with_any_reachable_members() -> None:
    """n1 was wiped. Each of the two others runs, was wiped as well, or cannot be reached."""
    own = own_empty(3, me="n1")
    old = {**first(3), "n1": uuid("n1", 9)}
    lists = listed(names(3))
    running = {name: answer_of(Own(agreed(name, old, begun=True), lists)) for name in ("n2", "n3")}
    wiped = {name: Answer(name, uuid(name, 1), listed=lists) for name in ("n2", "n3")}
    for two, three in itertools.product((None, "running", "wiped"), repeat=2):
        answers = {}
        for name, state in (("n2", two), ("n3", three)):
            if state:
                answers[name] = (running if state == "running" else wiped)[name]
        decision = decide(own, answers)
        if "running" in (two, three):
            assert isinstance(decision, Refuse)
            for word in ("`balancer cluster members remove n1`", "add http://10.0.0.1:7001`", "`join: true`"):
                assert word in decision.words
        elif (two, three) == ("wiped", "wiped"):
            assert isinstance(decision, Agree)  # no member remembers the old cluster
        else:
            assert isinstance(decision, Wait)


@pytest.mark.parametrize(
    ("own", "answers", "words"),
    [
        (own_empty(3), {}, "waiting for n2 and n3: a new cluster begins when all its members have been started"),
        (own_empty(2, me="n7"), {}, "n7 is not among `members`: n1 and n2"),
        (own_empty(2), {"n2": Answer("n5", uuid("n5"))}, "the address of n2 answers as n5"),
        (own_empty(2), {"n2": Answer("n2", uuid("n1"), listed=listed(names(2)))}, "a data directory was copied"),
        (own_empty(2), {"n2": Answer("n2", uuid("n2"))}, "the configuration of n2 lists other members"),
        (own_empty(2), {"n2": Answer("n2", uuid("n2"), listed=listed(names(2)), join=True)}, "founded without it"),
        (
            own_empty(2),
            {"n2": msgspec.structs.replace(answer_of(Own(agreed("n2", first(2)), ())), cluster_id=5)},
            "id does not match its members",
        ),
        (
            own_empty(2),
            {"n2": Answer("n2", uuid("n2"), 5, True, founders({"n2": uuid("n2")}))},
            "`balancer cluster members add http://10.0.0.1:7001`",
        ),
        (
            own_empty(2),
            {"n2": Answer("n2", uuid("n2"), 5, True, founders(first(2)))},
            "must not vote again; at a running member: `balancer cluster members remove n1`",
        ),
        (own_empty(2, join=True), {}, "waiting until a member of the existing cluster answers"),
        (
            own_empty(2, join=True),
            {"n2": Answer("n2", uuid("n2"), 5, True, founders({"n1": uuid("n1", 9), "n2": uuid("n2")}))},
            "`balancer cluster members remove n1` for its earlier data directory, and then `balancer",
        ),
        (Own(agreed("n1", first(3)), ()), {}, "waiting for n2 and n3 to agree to the new cluster"),
        (
            Own(agreed("n1", first(2)), ()),
            {"n2": Answer("n2", uuid("n2", 1))},
            "remove the data directories of all members and start them again",
        ),
    ],
    ids=range(13),
)
def test_a_member_that_cannot_start_reports_what_is_missing_or_what_to_do(
    own: Own, answers: dict[str, Answer], words: str
) -> None:
    decision = decide(own, answers)
    assert isinstance(decision, Wait | Refuse)
    assert words in decision.words


# ---- many decisions, in every possible order

type Places = tuple[tuple[Origin, frozenset[Origin], int], ...]
"""For each member: its origin, all origins that it ever had and may have reported, and how often it was wiped.

What a member has learned is not included. In each step, it may have learned nothing, or any answer that another member
ever gave. This allows more than can really happen, but keeps the number of states small.
"""


def moves(places: Places, at: int, rule: Decide) -> Iterator[Origin]:
    """Yield all other origins that this member may write next."""
    own = Own(places[at][0], listed(names(len(places))))
    if own.origin.begun:
        return
    heard = [
        [None, *(answer_of(Own(origin, own.listed)) for origin in places[other][1])]
        for other in range(len(places))
        if other != at
    ]
    found = set()
    for answers in itertools.product(*heard):
        decision = rule(own, {answer.name: answer for answer in answers if answer is not None})
        if isinstance(decision, Agree | Begin):
            found.add(decision.origin)
    yield from found


def explore(
    count: int, wipes: int, rule: Decide = decide, backups: Sequence[RestoredFrom | None] = ()
) -> tuple[int, set[frozenset[int]], Places | None]:
    """Visit every state with up to `wipes` wipes in total.

    Returns the number of states, the sets of clusters that began, and a state with two clusters, if there is one.
    `backups` are the backups from which the members start. A wiped member may start from any of them.
    """
    given = backups or (None,) * count
    origins = [Origin(name, uuid(name), backup=backup) for name, backup in zip(names(count), given, strict=True)]
    start = tuple((origin, frozenset({origin}), 0) for origin in origins)
    seen, waiting, outcomes = {start}, [start], set()
    while waiting:
        places = waiting.pop()
        began = frozenset(origin.cluster_id for _, history, _ in places for origin in history if origin.begun)
        outcomes.add(began)
        if len(began) > 1:
            return len(seen), outcomes, places
        for at, (origin, history, wiped) in enumerate(places):
            following = [(new, wiped) for new in moves(places, at, rule)]
            others_wiped = sum(place[2] for number, place in enumerate(places) if number != at)
            never = sum(not place[2] for number, place in enumerate(places) if number != at)
            if others_wiped + wiped < wipes and never:
                again = uuid(origin.name, wiped + 1)
                following += [(Origin(origin.name, again, backup=backup), wiped + 1) for backup in {*given}]
            for new, times in following:
                place = (new, history | {new}, times)
                state = (*places[:at], place, *places[at + 1 :])
                if state not in seen:
                    seen.add(state)
                    waiting.append(state)
    return len(seen), outcomes, None


@pytest.mark.parametrize(
    ("count", "wipes"),
    [
        (1, 0),
        (2, 0),
        (2, 3),
        (3, 1),
        pytest.param(3, 2, marks=[pytest.mark.full, pytest.mark.timeout(0)]),
        pytest.param(4, 1, marks=[pytest.mark.full, pytest.mark.timeout(0)]),
    ],
)
def test_at_most_one_cluster_forms_unless_every_member_was_wiped(count: int, wipes: int) -> None:
    states, outcomes, two = explore(count, wipes)
    assert two is None
    assert states > 2
    assert {len(began) for began in outcomes} == {0, 1}  # both results occur


def test_a_node_id_belongs_to_one_data_directory_only() -> None:
    """This checks every possible founding."""
    voters: dict[tuple[int, int], bytes] = {}
    uuids = {name: [uuid(name, incarnation) for incarnation in range(3)] for name in names(3)}
    for chosen in itertools.product(*uuids.values()):
        for member in founders(dict(zip(names(3), chosen, strict=True))):
            number = founding_id(founders(dict(zip(names(3), chosen, strict=True))))
            assert voters.setdefault((number, member.node_id), member.uuid) == member.uuid
    assert len(voters) == 27 * 3


def begins_at_once(own: Own, answers: Mapping[str, Answer]) -> Decision:
    """A wrong rule: a member votes as soon as it has agreed, even if the others have not agreed."""
    if own.origin.cluster_id:
        return Begin(msgspec.structs.replace(own.origin, begun=True))
    return decide(own, answers)


def takes_it_back(own: Own, answers: Mapping[str, Answer]) -> Decision:
    """A wrong rule: a member replaces its agreement by another one."""
    decision = decide(own, answers)
    if own.origin.cluster_id and not own.origin.begun and not isinstance(decision, Begin):
        anew = Own(Origin(own.origin.name, own.origin.uuid), own.listed)
        return decide(anew, {name: answer for name, answer in answers.items() if not answer.begun})
    return decision


def majority(own: Own, answers: Mapping[str, Answer]) -> Decision:
    """A wrong rule: more than half of the members found the cluster without the others."""
    if own.origin.cluster_id or len(answers) + 1 <= len(own.listed) / 2:
        return decide(own, answers)
    if any(answer.begun for answer in answers.values()):
        return decide(own, answers)
    there = {own.origin.name: own.origin.uuid, **{name: answer.uuid for name, answer in answers.items()}}
    return Begin(agreed(own.origin.name, there, begun=True))


@pytest.mark.parametrize("rule", [begins_at_once, takes_it_back, majority])
def test_the_state_search_detects_a_faulty_rule_that_founds_two_clusters(rule: Decide) -> None:
    _, _, two = explore(3, 1, rule)
    assert two is not None


def test_three_members_that_find_each_other_all_begin_in_one_cluster() -> None:
    lists = listed(names(3))
    owns = {name: Own(Origin(name, uuid(name)), lists) for name in names(3)}
    for _ in range(4):
        answers = {name: answer_of(own) for name, own in owns.items()}
        for name, own in owns.items():
            decision = decide(own, {other: answer for other, answer in answers.items() if other != name})
            assert isinstance(decision, Agree | Begin)
            owns[name] = Own(decision.origin, lists)
    assert len({own.origin.cluster_id for own in owns.values()}) == 1
    assert all(own.origin.begun for own in owns.values())


# ---- adding a member to a running cluster


def test_an_added_member_has_the_name_and_uuid_that_it_reports() -> None:
    answer = Answer("n4", uuid("n4"), join=True)
    assert admitted(answer, "n4", "10.0.0.4:7001", 7) == Member(
        node_id_of(7, uuid("n4")), "n4", "10.0.0.4:7001", uuid("n4")
    )


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        (Answer("n5", uuid("n5"), join=True), "answers as n5"),
        (Answer("n4", uuid("n4"), cluster_id=9, join=True), "belongs to cluster 9 already"),
        (Answer("n4", uuid("n4"), cluster_id=7, join=True), "which is this cluster.* keep its data"),
        (Answer("n4", uuid("n4")), "not started with `join: true`"),
    ],
)
def test_a_member_that_cannot_be_added_is_refused_with_the_reason(answer: Answer, why: str) -> None:
    with pytest.raises(NotAdmittedError, match=why):
        admitted(answer, "n4", "10.0.0.4:7001", 7)


# ---- clusters that are founded from a backup

FILE, OTHER_FILE = b"a" * 16, b"b" * 16


def restored(name: str, jump: int = 5, digest: bytes = FILE, incarnation: int = 0) -> Origin:
    return Origin(name, uuid(name, incarnation), backup=RestoredFrom(digest, jump))


def own_restored(name: str = "n1", count: int = 3) -> Own:
    return Own(restored(name), listed(names(count)))


def told(origin: Origin, count: int = 3) -> Answer:
    return answer_of(Own(origin, listed(names(count))))


def test_members_restored_from_one_backup_agree_on_the_highest_revision_jump() -> None:
    origins = [restored("n1", 5), restored("n2", 9), restored("n3", 7)]
    decisions = []
    for own in origins:
        others = {other.name: told(other) for other in origins if other is not own}
        decision = decide(Own(own, listed(names(3))), others)
        assert isinstance(decision, Agree)
        decisions.append(decision.origin)
    assert {origin.backup for origin in decisions} == {RestoredFrom(FILE, 9)}
    assert len({origin.cluster_id for origin in decisions}) == 1
    assert decisions[0].cluster_id != founding_id(founders(first(3)))  # without a backup, the id is different
    # A member that learns of the agreement accepts it with its jump.
    late = decide(Own(origins[0], listed(names(3))), {"n2": told(decisions[1])})
    assert late == Agree(decisions[0])
    begin = decide(Own(decisions[0], listed(names(3))), {origin.name: told(origin) for origin in decisions[1:]})
    assert isinstance(begin, Begin)
    assert begin.origin.backup == RestoredFrom(FILE, 9)
    assert begin.recorded().backup is None


@pytest.mark.parametrize(
    ("own", "answer", "kind", "words"),
    [
        (own_restored(), told(Origin("n2", uuid("n2"))), Wait, "n1 starts from a backup and n2 does not"),
        (own_empty(3), told(restored("n2")), Wait, "n2 starts from a backup and n1 does not"),
        (own_restored(), told(restored("n2", digest=OTHER_FILE)), Wait, "restore the same file on all members"),
        (
            own_restored(),
            told(agreed("n2", first(3))),
            Wait,
            "stop n2, and run there `balancer cluster snapshot restore",
        ),
        (own_restored(), told(agreed("n2", first(3), begun=True)), Refuse, "move its data directory away, and restore"),
        (Own(restored("n1"), listed(names(3)), True), told(restored("n2")), Refuse, "remove `join: true`"),
        (
            Own(msgspec.structs.replace(agreed("n1", first(3)), backup=RestoredFrom(FILE, 5)), listed(names(3))),
            told(restored("n2", incarnation=1)),
            Wait,
            "remove the data directories of all members and restore the backup there again",
        ),
    ],
    ids=range(7),
)
def test_restored_members_form_a_cluster_only_if_they_have_the_same_backup(
    own: Own, answer: Answer, kind: type[Decision], words: str
) -> None:
    decision = decide(own, {"n2": answer, "n3": told(restored("n3"))})
    assert type(decision) is kind
    assert words in decision.words


BACKUPS = (None, RestoredFrom(FILE, 5), RestoredFrom(OTHER_FILE, 5))


@pytest.mark.parametrize(
    ("count", "wipes"), [(2, 2), (3, 0), pytest.param(3, 1, marks=[pytest.mark.full, pytest.mark.timeout(0)])]
)
def test_restores_never_lead_to_two_clusters(count: int, wipes: int) -> None:
    for backups in itertools.combinations_with_replacement(BACKUPS, count):
        _, outcomes, two = explore(count, wipes, backups=backups)
        assert two is None
        if wipes == 0:
            assert max(map(len, outcomes)) == (len(set(backups)) == 1), backups
