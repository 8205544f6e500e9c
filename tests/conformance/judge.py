"""The verdict on one observation.

Our daemon must send exactly the expected bytes. For nginx and HAProxy, only the meaning of their messages counts.
"""

import re
from collections.abc import Iterable

from tests.conformance.judge_origin import OriginVerdict, short
from tests.conformance.model import Answer, Case, Cut, Interim, Own, Relayed
from tests.conformance.runner import Observation
from tests.support.clients.raw_messages import Message

PROBE_ANSWERS = 1


class Verdict(OriginVerdict):
    """Collects the problems of one observation."""

    def __init__(self, case: Case, seen: Observation, *, strict: bool) -> None:
        super().__init__(case, seen, strict=strict)
        self.case = case
        self.seen = seen
        self.other_status: int | None = None  # the status of a refusal if it is not an expected one

    def judge(self) -> list[str]:
        """Return a description of each problem, or an empty list if the target passes the case."""
        self._forwarded()
        self._answers()
        self._end()
        self._upstream()
        if self.seen.probes > 1:
            self._wrong("a request behind the last answer was served")
        if not self.seen.probe_answered:
            self._wrong("the request that followed was not answered")
        return self.problems

    def _answers(self) -> None:
        responses = list(self.seen.responses)
        if self.seen.probed_on_client:
            responses = responses[:-PROBE_ANSWERS]
        for expected in self.case.answers:
            if not responses:
                if not (isinstance(expected, Cut) and not self.seen.received):
                    self._wrong(f"no answer, where {_words(expected)} was due")
                return
            self._answer(expected, responses.pop(0))
        for extra in responses:
            self._wrong(f"a further answer: {extra.line[:60]!r}")
        tunnel = b"".join(answer.raw for answer in self.case.answers if isinstance(answer, Relayed))
        if self.seen.leftover != tunnel:
            self._wrong(f"bytes behind the answers: {self.seen.leftover[:80]!r}, not {tunnel[:80]!r}")

    def _answer(self, expected: Answer, message: Message) -> None:
        if isinstance(expected, Cut) and expected.or_502 and message.status == 502:
            expected = Own((502,))
        if isinstance(expected, Own):
            self._own(expected, message)
            return
        if message.broken:
            self._wrong(f"answered what is not HTTP ({message.broken}): {message.head[:100]!r}")
            return
        _, _, wanted_status = expected.head.partition(b" ")
        if message.head[9:12] != wanted_status[:3]:
            self._wrong(f"answered {message.status}, not {wanted_status[:3].decode()}")
            return
        self._head("answered", expected.head, message)
        if isinstance(expected, Interim):
            return
        if isinstance(expected, Cut):
            if message.complete and (message.framing != "close" or self.seen.client_end != "reset"):
                self._wrong("a broken answer was ended as if it were whole")
            if not expected.body.startswith(message.body):
                self._wrong(f"answered body {message.body[:60]!r}")
            return
        if not message.complete:
            self._wrong(f"answered incompletely: {len(message.body)} bytes of body ({message.framing})")
        if message.body != expected.body:
            self._wrong(f"answered body {message.body[:60]!r}, not {expected.body[:60]!r}")
        if message.framing != expected.framing and (self.strict or expected.framing == "none"):
            self._wrong(f"answered with framing {message.framing}, not {expected.framing}")
        self._trailers("answered", expected.trailers, message)
        if message.extensions:
            self._wrong("answered with chunk extensions")

    def _own(self, expected: Own, message: Message) -> None:
        if message.broken or message.status not in expected.statuses:
            refusal = message.status >= 400 and min(expected.statuses) >= 400
            if not self.strict and refusal and not message.broken:
                self.other_status = message.status
            else:
                self._wrong(f"answered {message.line[:50]!r}, not {'/'.join(map(str, expected.statuses))}")
                return
        if not self.strict:
            return
        if not message.complete:
            self._wrong("own answer is incomplete")
        closes = any(value.lower() == b"close" for value in message.values(b"connection"))
        if expected.close is not None and closes is not expected.close:
            self._wrong(f"own answer {'lacks' if expected.close else 'has'} Connection: close")
        if len(message.values(b"content-length")) != 1 and message.status not in (204, 304):
            self._wrong("own answer without one Content-Length")
        if not message.values(b"date"):
            self._wrong("own answer without Date")
        if expected.body is not None and message.body != expected.body:
            self._wrong(f"own answer's body {message.body[:60]!r}, not {expected.body!r}")
        if len(message.body) > 200 or re.search(
            rb"nginx|haproxy|python|balancer/|Traceback", message.head, re.IGNORECASE
        ):
            self._wrong(f"own answer says too much: {message.head!r} {message.body[:200]!r}")
        for name, pattern in expected.fields:
            if not any(re.fullmatch(pattern, value) for value in message.values(name)):
                self._wrong(f"own answer without {name.decode()}: {pattern.decode()} (has {message.values(name)})")

    def _end(self) -> None:
        end, case_end = self.seen.client_end or ("clean" if self.seen.lingering else ""), self.case.end
        if case_end == "broken" and self.seen.responses and self.seen.responses[0].status == 502:
            case_end = "stated"
        if case_end == "stated":
            case_end = "closed" if end else "kept"
            said = self.seen.responses and any(
                b"close" in value.lower() for message in self.seen.responses for value in message.values(b"connection")
            )
            if self.strict and bool(end) != bool(said):
                self._wrong(f"the connection was {'closed' if end else 'kept'}, against what the answer said")
        if case_end == "kept" and not self.seen.probed_on_client:
            self._wrong("the client's connection was not kept")
        elif case_end == "closed" and end != "clean" and (self.strict or not end):
            self._wrong(f"the client's connection was not closed cleanly ({end or 'still open'})")
        elif case_end == "broken" and not end:
            self._wrong("the client's connection was left open")


def _words(answer: Answer) -> str:
    if isinstance(answer, Own):
        return "/".join(map(str, answer.statuses))
    return answer.head[9:12].decode()


def describe(seen: Observation) -> str:
    """Describe in a few words what a target did, for the table."""
    shown: Iterable[Message] = seen.responses[:-PROBE_ANSWERS] if seen.probed_on_client else seen.responses
    statuses = [str(message.status) if message.status else "not HTTP" for message in shown]
    answers = ", ".join(statuses) or "no answer"
    forwarded = "; ".join(short(entry.message) for entry in seen.arrived)
    end = (
        "kept"
        if seen.probed_on_client
        else {"": "open", "clean": "closed", "cut": "cut", "reset": "reset"}.get(seen.client_end, seen.client_end)
    )
    return f"{answers} ({end}); " + (f"forwarded {forwarded}" if forwarded else "nothing forwarded")
