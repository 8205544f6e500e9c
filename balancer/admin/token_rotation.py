"""The answer by which `balancer cluster token --finish` learns whether the old token may go. It needs full access."""

from typing import Final

import msgspec

from balancer.admin.problems.kinds import Problem

PATH: Final = "/api/v1/cluster/token"


class RotationState(msgspec.Struct, frozen=True):
    """`tokens` are the fingerprints in this balancer's file. `obstacle` is why the second one must stay."""

    tokens: tuple[str, ...]
    obstacle: Problem | None
