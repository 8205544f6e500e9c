"""Recognizes a cluster token, so that no command or client sends it in place of a password or an admin token."""

import re
from typing import Final

PREFIX: Final = "balancer-cluster-"
LENGTH_MIN: Final = 32
"""Characters after the prefix. Whoever reaches a member can test guesses offline, so a token must be random."""
NO_PASSWORD: Final = (
    "this is the cluster token, which must not be sent; the user root of a member takes the output of `balancer token`"
)
_TOKEN: Final = re.compile(rf"{PREFIX}[!-~]{{{LENGTH_MIN}}}")


def has_cluster_token(text: str) -> bool:
    return _TOKEN.search(text) is not None
