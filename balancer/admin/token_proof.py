"""The proof by which a daemon shows a local command that it has the generated token, before the command sends it.

Any account can listen at the admin port while the daemon is down. So the command sends a nonce, and the daemon answers
with the paths of its token and an HMAC. The command then uses the same connection for its request.

Invariant: the HMAC covers both ends of the connection, so a proxy, a tunnel or an impostor cannot relay it. A written
token never enters an HMAC here, because it may be short enough to guess.
"""

import hmac
import re
from typing import Final

import msgspec

PATH: Final = "/api/v1/token-proof"
TOKEN: Final = re.compile(r"[0-9a-f]{64}")


class TokenProof(msgspec.Struct, frozen=True):
    files: tuple[str, ...]  # empty if the daemon could not save the token
    proof: str


def proof_of(token: str, nonce: str, connection: str) -> str:
    """`connection` comes from `connection_names`."""
    return hmac.digest(token.encode(), msgspec.json.encode((PATH, nonce, connection)), "sha256").hex()
