"""Fuzzes the data path: with the corpus and a few inputs by default, and with many in CI and on request.

Some tests plant faults, to show that the fuzzer finds them.
"""

import asyncio
import itertools
from collections.abc import Callable, Iterator

import pytest

from balancer.clock import monotonic
from balancer.protocols.http1.message import RequestHead, ResponseHead
from balancer.proxy.exchange import exchange as exchange_module
from balancer.proxy.upstream.attempt import Attempt
from balancer.proxy.upstream.connections import http1
from balancer.proxy.upstream.connections.http1 import Http1Upstream, request_head
from balancer.proxy.upstream.connections.pool import POLL_AFTER
from tests.fuzz.campaign import VALID_SHARE, CampaignError, Kind, Range, corpus, judge, make_grammar, make_input, run
from tests.fuzz.findings import FindingError
from tests.fuzz.in_memory import LISTENERS, InMemoryLoop, Proxy
from tests.fuzz.request_model import Answered, Forwarded, Rejected, Unfinished, read_requests
from tests.fuzz.requests import RequestInput
from tests.fuzz.response_model import Asked, read_responses
from tests.fuzz.responses import REQUESTS, ResponseInput
from tests.support.running.rows import failing
from tests.support.running.tiers import others_in_ci, others_in_full, scaled

SEED = 20261121


def _whole(data: bytes) -> list[bytes]:
    return [data]


def _byte_by_byte(data: bytes) -> list[bytes]:
    return [data[at : at + 1] for at in range(len(data))]


def _halves(data: bytes) -> list[list[bytes]]:
    """The data in two pieces, cut at every place. Long data is cut at some places only."""
    return [[data[:at], data[at:]] for at in range(1, len(data), 1 if len(data) < 400 else 37)]


def _judge_all(inputs: Iterator[RequestInput | ResponseInput]) -> int:
    async def each() -> int:
        proxy = Proxy()
        count = 0
        for given in inputs:
            try:
                await judge(proxy, given, None)
            except FindingError as error:
                raise FindingError(f"{error}\n{given}") from error
            count += 1
        return count

    with asyncio.Runner(loop_factory=InMemoryLoop) as runner:
        return runner.run(each())


@pytest.mark.parametrize("cut", others_in_ci([_whole, _byte_by_byte]))
def test_a_request_of_the_corpus_is_handled_as_its_file_name_states(cut: Callable[[bytes], list[bytes]]) -> None:
    def check(name: str) -> None:
        data = corpus("requests")[name]
        kind, _, status = name.partition("-")
        for listener in LISTENERS.values():
            first = read_requests(data, listener)[0]
            if kind in ("forwarded", "open", "broken"):
                assert isinstance(first, Forwarded)
                assert first.body.state == {"forwarded": "complete", "open": "open", "broken": "bad"}[kind]
            elif kind == "unfinished":
                assert isinstance(first, Unfinished)
            else:
                assert isinstance(first, Rejected if kind == "refused" else Answered)
                assert int(status[:3]) in first.statuses
        ways = itertools.product([cut(data)], LISTENERS, (False, True))
        assert _judge_all(RequestInput(data, pieces, listener, eager) for pieces, listener, eager in ways)

    assert failing(check, corpus("requests")) == []


@pytest.mark.parametrize("cut", others_in_ci([_whole, _byte_by_byte]))
def test_a_response_of_the_corpus_is_handled_as_its_file_name_states(cut: Callable[[bytes], list[bytes]]) -> None:
    def check(name: str) -> None:
        data = corpus("responses")[name]
        assert read_responses(data, Asked(), ended=False).ending == name.partition("-")[0]
        ways = itertools.product([cut(data)], range(len(REQUESTS)), (False, True))
        assert _judge_all(ResponseInput(data, pieces, request, ended) for pieces, request, ended in ways)

    assert failing(check, corpus("responses")) == []


@pytest.mark.ci
@pytest.mark.parametrize("stride", others_in_full([5, 1]))
def test_each_corpus_input_gives_the_same_result_wherever_it_is_split(stride: int) -> None:
    for data in corpus("requests").values():
        assert _judge_all(RequestInput(data, pieces) for pieces in _halves(data)[::stride])
    for data in corpus("responses").values():
        assert _judge_all(ResponseInput(data, pieces) for pieces in _halves(data)[::stride])


@pytest.mark.parametrize("kind", ["requests", "responses"])
def test_a_few_random_inputs_cause_no_fault(kind: Kind) -> None:
    run(Range(kind, SEED, 0, 400), jobs=1)


@pytest.mark.ci
@pytest.mark.parametrize(("kind", "count"), [("requests", 2_000), ("responses", 1_000)])
def test_a_short_run_of_random_inputs_causes_no_fault(kind: Kind, count: int) -> None:
    tally = run(Range(kind, SEED, 0, count), jobs=1)
    assert tally.inputs == count
    assert tally.valid_share >= VALID_SHARE


@pytest.mark.full(small="test_a_short_run_of_random_inputs_causes_no_fault")
@pytest.mark.timeout(0)
@pytest.mark.parametrize(("kind", "count"), [("requests", scaled(30_000)), ("responses", scaled(10_000))])
def test_a_long_run_of_random_inputs_causes_no_fault(kind: Kind, count: int) -> None:
    tally = run(Range(kind, SEED + 1, 0, count), jobs=2)
    assert tally.inputs == count
    assert tally.valid_share >= VALID_SHARE


@pytest.mark.parametrize("kind", ["requests", "responses"])
def test_the_same_seed_and_number_generate_the_same_input(kind: Kind) -> None:
    first, second = make_grammar(), make_grammar()
    inputs = [make_input(first, kind, 5, number) for number in range(50)]
    assert inputs == [make_input(second, kind, 5, number) for number in range(50)]
    assert len({given.data for given in inputs}) > 40
    assert inputs != [make_input(first, kind, 6, number) for number in range(50)]


def test_a_pause_of_the_machine_is_not_reported_as_a_fault(monkeypatch: pytest.MonkeyPatch) -> None:
    """Between two exchanges, the idle connection gets so old that the data path checks its socket."""
    seconds = itertools.count(monotonic(), 2 * POLL_AFTER)
    monkeypatch.setattr(exchange_module, "monotonic", lambda: next(seconds))
    assert run(Range("responses", SEED, 0, 200), jobs=1).inputs == 200


def _fails(kind: Kind, finding: str) -> None:
    with pytest.raises(CampaignError, match=finding):
        run(Range(kind, SEED, 0, 2_000), jobs=1)


def test_the_fuzzer_finds_an_added_header_field(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        http1, "request_head", lambda *given: request_head(*given).replace(b"\r\n", b"\r\nX-New: 1\r\n", 1)
    )
    _fails("requests", "the fields are")


def test_the_fuzzer_finds_a_wrong_length(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        http1, "request_head", lambda *given: request_head(*given).replace(b"-Length: 5", b"-Length: 6")
    )
    _fails("requests", "Content-Length|waits for more")


def test_the_fuzzer_finds_an_exchange_that_stays_in_flight(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Attempt, "end", lambda *_: None)
    _fails("requests", "in flight")


def test_the_fuzzer_finds_a_truncated_response_that_looks_complete(monkeypatch: pytest.MonkeyPatch) -> None:
    right = Http1Upstream._end_at_fin

    def ends_well(upstream: Http1Upstream, receiver: Attempt) -> None:
        assert upstream._body is not None
        upstream._body.until_close = True
        right(upstream, receiver)

    monkeypatch.setattr(Http1Upstream, "_end_at_fin", ends_well)
    _fails("responses", "ended like a whole one")


def test_the_fuzzer_finds_the_reuse_of_a_connection_that_should_be_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    right = Http1Upstream._note_head

    def keeps(upstream: Http1Upstream, head: ResponseHead, had_body: bool) -> None:
        head.keep_alive = True
        right(upstream, head, had_body)

    monkeypatch.setattr(Http1Upstream, "_note_head", keeps)
    _fails("responses", "the backend's connection is kept")


def test_the_fuzzer_finds_a_forwarded_request_that_should_be_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    def parse(_: object, raw: bytes) -> RequestHead:
        line_end = raw.find(b"\r\n")
        return RequestHead(raw, line_end, b"GET", b"/", 1, host_field=b"a.example", host=b"a.example")

    monkeypatch.setattr("balancer.protocols.http1.request.RequestParser.parse", parse)
    _fails("requests", "should be refused|h11|is|are")
