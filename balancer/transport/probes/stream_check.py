"""Which answer passes a health check of the type tcp that sends or expects something.

Invariant: the evidence never quotes the answer to a question, because servers repeat what they do not understand, and
that can be a password.
"""

import re
from typing import Final

from balancer.config.model import HealthCheck
from balancer.transport.probes.question import CONTENT_BYTES, FailedError, cut

# Without these fixed words of Redis, a wrong password would look like a replica.
_LOGIN_REFUSED: Final = re.compile(rb"^-(WRONGPASS|NOAUTH|NOPERM) ", re.MULTILINE)


class StreamCheck:
    """Searches an answer that arrives in pieces. If nothing is expected, any answer passes."""

    __slots__ = ("_answer", "_is_greeting", "_missing")

    def __init__(self, check: HealthCheck) -> None:
        self._answer = bytearray()
        self._is_greeting = not check.payload
        self._missing: dict[bytes, str] = {}  # each with its description
        if check.expect_text is not None:
            self._missing[check.expect_text.encode()] = f"text {cut(repr(check.expect_text))}"
        if check.expect_hex is not None:
            self._missing[bytes.fromhex(check.expect_hex)] = f"bytes {cut(check.expect_hex)}"

    @property
    def has_answer(self) -> bool:
        return bool(self._answer)

    def passes(self, data: bytes) -> bool:
        """Take the next piece, or b"" at the end of the connection. Raises FailedError if no later piece can help."""
        searched = len(self._answer)
        self._answer += data
        if not self._answer:
            raise FailedError("the connection ended, no answer")
        for wanted in list(self._missing):
            if self._answer.find(wanted, max(0, searched - len(wanted) + 1), CONTENT_BYTES) >= 0:
                del self._missing[wanted]
        if self._missing and (not data or len(self._answer) >= CONTENT_BYTES):
            raise FailedError(self.evidence())
        return not self._missing

    def evidence(self) -> str:
        missing = " and ".join(self._missing.values())
        if len(self._answer) >= CONTENT_BYTES:
            return f"{missing} not in the first 64 KiB"
        if refusal := _LOGIN_REFUSED.search(self._answer):
            return f"the server answered {refusal[1].decode()}; check the user and password in `send`"
        if self._is_greeting:
            return f"{missing} not in the greeting {cut(ascii(bytes(self._answer[:80]))[1:])}"
        return f"{missing} not in the answer of {len(self._answer):,} bytes"
