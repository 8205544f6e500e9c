"""A described load is unfolded into rates and phases, and each mistake is reported with its position."""

import pytest

from balancer.diagnosis.simulation.described_load import parse_load
from balancer.diagnosis.simulation.load import Load, Rate, Route, Time
from balancer.errors import ConfigError
from tests.support.running.rows import failing

HEAD = "duration: 60s\nrate: 100\n"
BACKENDS = "backends: [{name: a, time: 10ms}]\n"


def with_changes(*changes: str, count: int = 1) -> str:
    return f"{HEAD}backends: [{{name: a, count: {count}, slots: 8, time: 10ms, changes: [{', '.join(changes)}]}}]\n"


def parsed(text: str) -> Load:
    return parse_load(text.encode(), "load.yaml")


def test_temporary_rates_replace_the_base_rate_and_end_no_later_than_the_load() -> None:
    load = parsed(HEAD + BACKENDS + "rates: [{from: 20s, for: 10s, rate: 300}, {from: 50s, for: 1m, rate: 0.5}]")
    assert load.rates == (Rate(0, 20, 100), Rate(20, 30, 300), Rate(30, 50, 100), Rate(50, 60, 0.5))


def test_requests_outside_the_described_routes_have_the_usual_cost() -> None:
    load = parsed(HEAD + BACKENDS + "routes: [{name: report, share: 25%, cost: 20}]")
    assert load.routes == (Route("report", 0.25, 20), Route("other", 0.75, 1))


def test_staggered_changes_begin_at_even_intervals_and_repeat() -> None:
    load = parsed(with_changes("{for: 10s, every: 40s, staggered: true, slots: 3}", count=2))
    assert {backend.name: [(phase.start, phase.slots) for phase in backend.phases] for backend in load.backends} == {
        "a-1": [(0, 3), (10, 8), (40, 3), (50, 8)],
        "a-2": [(0, 8), (20, 3), (30, 8)],
    }


def test_random_phases_differ_between_backends_but_are_the_same_at_each_parse() -> None:
    text = with_changes("{for: 300ms, every: 5s, staggered: random, state: paused}", count=4)
    assert len({backend.phases[1].start for backend in parsed(text).backends}) == 4
    assert parsed(text) == parsed(text)


def test_changes_at_the_same_time_are_combined_and_the_last_one_wins() -> None:
    (backend,) = parsed(with_changes("{for: 30s, time: 2s, slots: 1}", "{from: 10s, for: 5s, slots: off}")).backends
    phases = {phase.start: phase for phase in backend.phases}
    assert list(phases) == [0, 10, 15, 30]
    assert (phases[10].time, phases[10].slots) == (Time(2, 2), None)
    assert (phases[15].slots, phases[30].time) == (1, backend.usual.time)


def test_a_time_distribution_has_the_configured_median_and_99th_percentile() -> None:
    assert (Time(0.01, 0.04).at(0), Time(0.01, 0.04).at(2.32635)) == pytest.approx((0.01, 0.04), rel=1e-4)


MISTAKES = {
    "duration: 60\nrate: 1\n" + BACKENDS: "load.yaml:1:11: duration: `60` has no unit; write 60s",
    "duration: 1s\nrate: 100/s\n" + BACKENDS: "load.yaml:2:7: rate: `100/s` is not a number; write digits",
    "duration: 1s\nrate:\n" + BACKENDS: "rate: has no value",
    "- 1": "a list is here instead of the keys duration, rate",
    HEAD: "backends: is missing; write, for example, backends: [{name: app",
    HEAD + "backends: []": "a load needs 1 to 10,000 backends",
    HEAD + BACKENDS + "deadlin: 1s": "load.yaml:4:1: deadlin: unknown key `deadlin`; did you mean deadline?",
    HEAD + BACKENDS + "routes: [{name: a, share: 60%, cost: 2}, {name: b, share: 60%, cost: 2}]": "more than 100%",
    HEAD + BACKENDS + "rates: [{from: 2m, for: 1s, rate: 1}]": "rates[0].from: the load has ended by then",
    HEAD + "backends: [{name: a, count: 2, time: 1s}, {name: a-2, time: 1s}]": "another backend has the name `a-2`",
    HEAD + "backends: [{name: a, time: {median: 2s, p99: 1s}}]": "backends[0].time.p99: is below the median",
    with_changes("{for: 1s}"): "changes nothing; add one of the keys time, slots, state, fails",
    with_changes("{form: 1s, for: 1s, slots: 1}"): "unknown key `form`; did you mean",
    with_changes("{for: 1s, staggered: true, slots: 1}"): "needs a change that repeats",
    with_changes("{for: 2s, every: 1s, slots: 1}"): "is shorter than `for`",
    with_changes("{for: 1ms, every: 1ms, slots: 1}", count=2): "the changes happen more than 100,000 times",
}


def test_each_mistake_is_reported_with_its_remedy() -> None:
    def check(text: str) -> None:
        with pytest.raises(ConfigError) as refusal:
            parsed(text)
        assert MISTAKES[text] in str(refusal.value)

    assert failing(check, list(MISTAKES)) == []
