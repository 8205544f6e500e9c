"""What both fuzzers use: the error for a difference between data path and model, and a parser for the balancer's
answers.
"""

from dataclasses import dataclass

from balancer.proxy.downstream.downstream import Downstream


class FindingError(AssertionError):
    """The data path did not do what the model expects."""


def check(true: object, text: str) -> None:
    """Raise a FindingError unless true."""
    if not true:
        raise FindingError(text)


@dataclass(frozen=True, slots=True)
class Judged:
    """An input on which the data path and the model agree.

    `valid`: the model expects that the whole message is forwarded. `label`: the result, for the statistics. `client`:
    the connection, if it is still open and can serve the next input.
    """

    valid: bool
    label: str
    client: Downstream | None


def read_own_answer(told: bytes, at: int, *, bodiless: bool) -> tuple[int, bool, int]:
    """Read an answer that the balancer made. Returns its status, whether it has `Connection: close`, and the offset
    after it.
    """
    head_end = told.find(b"\r\n\r\n", at) + 4
    check(head_end > 3 and told.startswith(b"HTTP/1.1 ", at), f"told the client what is no answer: {told[at:]!r:.200}")
    lines = told[at : head_end - 4].split(b"\r\n")
    fields = dict(line.split(b": ", 1) for line in lines[1:])
    size = int(fields.get(b"Content-Length", b"0"))
    return int(lines[0][9:12]), fields.get(b"Connection") == b"close", head_end + (0 if bodiless else size)
