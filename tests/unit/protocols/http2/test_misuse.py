"""How much misuse of an HTTP/2 connection is allowed before the connection ends."""

import re
from pathlib import Path
from random import Random

import pytest

from balancer.protocols.http2.misuse import (
    CHECK_EVERY,
    FRAMES,
    FRAMES_PAID,
    PROVOKED,
    RESETS,
    Allowance,
    Counts,
    Misuse,
)
from balancer.protocols.http2.session import CANCEL, CONNECTION_CREDIT, STREAM_CREDIT
from tests.support.clients.frames import frame
from tests.support.clients.session_client import MORE_CREDIT, POST, Client
from tests.support.running.tiers import others_in_ci

NOTHING = Counts(idle=0, resets=0, provoked=0, requests=0, responses=0, parts=0)
ONE = {
    FRAMES: NOTHING._replace(idle=1),
    RESETS: NOTHING._replace(resets=1),
    PROVOKED: NOTHING._replace(provoked=1),
}


def times(counts: Counts, factor: int) -> Counts:
    return Counts(*(factor * count for count in counts))


@pytest.mark.parametrize("allowance", ONE, ids=lambda one: one.outcome.reason)
def test_a_burst_of_the_allowed_size_passes_and_a_larger_burst_does_not(allowance: Allowance) -> None:
    client = Misuse(0.0)
    assert client.judge(times(ONE[allowance], allowance.burst), 0.0) is None
    assert client.judge(ONE[allowance], 0.0) is allowance


@pytest.mark.parametrize("allowance", ONE, ids=lambda one: one.outcome.reason)
def test_a_client_may_stay_at_the_allowed_rate_forever(allowance: Allowance) -> None:
    client = Misuse(0.0)
    for second in range(1, 1000):
        assert client.judge(times(ONE[allowance], allowance.rate), second) is None
    spent = next(n for n in range(1000) if client.judge(times(ONE[allowance], 2 * allowance.rate), 1000 + n))
    assert spent <= allowance.burst / allowance.rate + 1


@pytest.mark.parametrize("allowance", ONE, ids=lambda one: one.outcome.reason)
def test_a_client_that_was_idle_for_long_may_send_only_one_burst(allowance: Allowance) -> None:
    client = Misuse(0.0)
    assert client.judge(times(ONE[allowance], allowance.burst + 1), 1e6) is allowance


PAGE = (Path(__file__).parents[4] / "docs/reference/http2-and-http3.md").read_text(encoding="utf-8")


def test_the_documented_memory_limits_for_uploads_match_the_code() -> None:
    rows = re.findall(r"^\| ([^|]+) \| (\d+) (KiB|MiB)\b", PAGE, re.MULTILINE)
    limits = {row: int(number) * (1024 if unit == "KiB" else 1024**2) for row, number, unit in rows}
    assert limits["a request body that its backend does not read"] == STREAM_CREDIT
    assert limits["a request body whose backend read everything at once until now"] == MORE_CREDIT
    assert limits["all such additions of a worker"] == 4 * MORE_CREDIT
    assert limits["all request bodies of a connection, if those of the worker exceed 32 MiB"] == CONNECTION_CREDIT


def test_the_documented_limits_for_misuse_match_the_code() -> None:
    rows = re.findall(r"^\| `\w+_flood` \| .* \| ([\d,]+) \| ([\d,]+) \|$", PAGE, re.MULTILINE)
    limits = [(int(burst.replace(",", "")), int(rate.replace(",", ""))) for burst, rate in rows]
    assert limits == [(allowance.burst, allowance.rate) for allowance in ONE]
    assert "each part of a response allows ten more" in PAGE
    assert FRAMES_PAID == 10


def test_a_client_may_send_extra_frames_at_any_rate_if_it_makes_useful_requests() -> None:
    client = Misuse(0.0)
    download = Counts(idle=3 * 1000, resets=0, provoked=0, requests=1, responses=1, parts=1000)
    proxy = Counts(idle=4 * 1000, resets=500, provoked=0, requests=1000, responses=500, parts=500)
    for _ in range(1000):
        assert client.judge(download, 0.0) is None
        assert client.judge(proxy, 0.0) is None


def test_useful_requests_do_not_build_up_an_allowance_for_later_frames() -> None:
    client = Misuse(0.0)
    client.judge(NOTHING._replace(requests=10**6, responses=10**6), 0.0)
    assert client.judge(NOTHING._replace(idle=FRAMES.burst + 1), 0.0) is FRAMES


def test_a_client_that_stays_above_its_limit_is_always_stopped() -> None:
    """In any period, a client can send only the burst, the frames that the rate allows, and the frames that its
    requests allow.
    """
    rng = Random(17)
    for _ in range(200):
        client, now, sent, paid = Misuse(0.0), 0.0, 0, 0
        while True:
            now += rng.choice((0.0, 0.01, 1.0))
            counts = NOTHING._replace(idle=CHECK_EVERY + rng.randrange(200), requests=rng.randrange(3))
            sent, paid = sent + counts.idle, paid + FRAMES_PAID * counts.requests
            if client.judge(counts, now):
                break
            assert sent <= FRAMES.burst + FRAMES.rate * now + paid


def cancel_calls(per_second: int, at_once: int, answer: str, calls: int = 1500) -> Allowance | None:
    """Open and cancel calls, none of which lasts any time. Return the allowance that this exceeds."""
    client, misuse = Client(), Misuse(0.0)
    for done in range(0, calls, at_once):
        numbers = [client.request(POST, end=False) for _ in range(at_once)]
        client.talk()
        for number in numbers if answer != "none" else ():
            client.session.respond(number, b"HTTP/1.1 200 OK\r\n\r\n", b"first", answer == "whole", b"")
        client.talk()
        for number in numbers:
            client.h2.reset_stream(number, CANCEL)
        client.talk()
        if client.session.idle >= CHECK_EVERY and (
            exceeded := misuse.judge(Counts(*client.session.counts()), done / per_second)
        ):
            return exceeded
    return None


@pytest.mark.parametrize("at_once", [1, 100])
def test_a_program_may_cancel_120_calls_a_second_before_their_response(at_once: int) -> None:
    assert cancel_calls(120, at_once, "none") is None


@pytest.mark.parametrize(
    ("answer", "exceeded"), others_in_ci([("none", RESETS), ("begun", None), ("whole", None)], 2, unpack=True)
)
def test_only_calls_without_a_response_count_as_rapid_resets(answer: str, exceeded: Allowance | None) -> None:
    assert cancel_calls(100_000, 10, answer, RESETS.burst + 200) is exceeded


def test_the_cancellations_of_three_seconds_may_arrive_at_once() -> None:
    client = Misuse(0.0)
    for second in range(0, 300, 3):
        assert client.judge(NOTHING._replace(resets=3 * 120), second) is None


def test_resets_that_overtake_their_requests_are_no_flood_of_frames() -> None:
    assert Misuse(0.0).judge(NOTHING._replace(idle=RESETS.burst, resets=RESETS.burst), 0.0) is None


def idle_after_single_bytes(client: Client, data: bytes) -> int:
    """Give the session `data` byte by byte, and return how many useless frames it has counted outside of heads."""
    client.session.counts()
    for at in range(len(data)):
        client.session.feed(data[at : at + 1])
    counts = Counts(*client.session.counts())
    return counts.idle - counts.head_parts


@pytest.mark.parametrize("size", [2000, 60_000], ids=["one frame", "several frames"])
def test_a_head_that_arrives_byte_by_byte_is_no_flood(size: int) -> None:
    client = Client()
    number = client.request([*POST, (b"cookie", b"x" * size)])
    assert idle_after_single_bytes(client, client.h2.data_to_send()) < CHECK_EVERY
    assert client.session.last == number


def test_an_unknown_frame_that_arrives_byte_by_byte_is_a_flood() -> None:
    client = Client()
    client.request(POST)
    client.talk()
    assert idle_after_single_bytes(client, frame(99, payload=bytes(2000))) > FRAMES.burst
