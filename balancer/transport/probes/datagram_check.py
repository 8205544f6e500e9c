"""What a health check of the type udp or dns sends, and which answer passes. The first answer decides."""

import os
import struct
from typing import Final

from balancer.config.model import HealthCheck
from balancer.transport.probes.question import FailedError, cut

# From RFC 1035 section 4.1.
_HEADER: Final = struct.Struct("!2sHH6x")  # ID, flags, number of questions
_IS_RESPONSE, _RECURSION_DESIRED, _CODE = 0x8000, 0x0100, 0x000F
_A, _NS, _IN = 1, 2, 1
_CODES: Final = dict(enumerate(("NOERROR", "FORMERR", "SERVFAIL", "NXDOMAIN", "NOTIMP", "REFUSED")))


class DatagramCheck:
    __slots__ = ("_check", "datagram")

    def __init__(self, check: HealthCheck) -> None:
        self._check = check
        if check.type == "dns":
            self.datagram = _query(check.name)
        else:
            self.datagram = check.payload

    def judge(self, answer: bytes) -> str:
        """Return the evidence of a check that passes, or raise FailedError."""
        check = self._check
        if check.type == "dns":
            return self._judge_dns(answer)
        # The answer is not quoted, because it can repeat a password.
        if check.expect_text is not None and check.expect_text.encode() not in answer:
            raise FailedError(f"text {cut(repr(check.expect_text))} not in the answer of {len(answer):,} bytes")
        if check.expect_hex is not None and bytes.fromhex(check.expect_hex) not in answer:
            raise FailedError(f"bytes {cut(check.expect_hex)} not in the answer of {len(answer):,} bytes")
        return "answered"

    def _judge_dns(self, answer: bytes) -> str:
        flags = int.from_bytes(answer[2:4])
        if len(answer) < _HEADER.size or answer[:2] != self.datagram[:2] or not flags & _IS_RESPONSE:
            raise FailedError(f"not a DNS answer to the query: it begins with {ascii(answer[:20])[1:]}")
        code = _CODES.get(flags & _CODE, f"code {flags & _CODE}")
        if self._check.name is not None and flags & _CODE:
            raise FailedError(f"{code} for {cut(self._check.name)}, expected NOERROR")
        return f"answered {code}"


def _query(name: str | None) -> bytes:
    """Without a name, ask for the servers of the root without recursion, which needs no other server."""
    if name is None:
        return _HEADER.pack(os.urandom(2), 0, 1) + struct.pack("!xHH", _NS, _IN)
    labels = b"".join(bytes((len(label),)) + label for label in name.encode().split(b"."))
    return _HEADER.pack(os.urandom(2), _RECURSION_DESIRED, 1) + labels + struct.pack("!xHH", _A, _IN)
