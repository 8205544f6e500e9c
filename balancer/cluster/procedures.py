"""The procedures that messages give to operators. Each exists once, so that no message leaves out a step."""

import shlex
from collections.abc import Iterable

REFOUND = (
    "stop all members with `balancer stop --member`, and run `balancer cluster snapshot save FILE --data-dir DIR` at "
    "the one with the newest data (`snapshot status FILE` shows term and index); then, on each machine, move the data "
    "directory away, list only the machines that exist now in `members`, with their present addresses and without "
    "`join: true`, run `balancer cluster snapshot restore FILE CONFIG`, and start the balancer, or run "
    "`balancer upgrade`"
)
"""For a cluster without a majority, which cannot change its members."""

PASS_WITHIN = 8.0
"""A member delays its stop for at most this many seconds, so that a successor gets its vote."""

START_EMPTY = "stop the balancer, move its data directory away, and start it again: it joins as a new member"
"""With an automatic membership, this takes the place of `rejoin_steps`."""


def promote_command(name: str) -> str:
    return f"`balancer cluster members promote {shlex.quote(name)}`"


def add_commands(name: str, address: str) -> str:
    url = shlex.quote(f"http://{address}")
    return f"`balancer cluster members add {url}` and {promote_command(name)}"


def rejoin_steps(name: str, address: str) -> str:
    return (
        f"at a running member: `balancer cluster members remove {shlex.quote(name)}`; then start {name} with an empty "
        f"data directory and `join: true`; then, at a running member: {add_commands(name, address)}"
    )


MOVE = "stop the balancer, and start it at the new address with its data directory: it takes its old place"
"""For a member of an automatic membership."""

CONFIRM_PATH = "/api/v1/cluster/moves"
CONFIRMED_WITHIN = 20.0
"""Seconds after the confirmation of a move within which the cluster should write again."""


def confirm_command(addresses: Iterable[str]) -> str:
    return f"`balancer cluster confirm-move {shlex.join(addresses)}`"


def replace_steps(name: str, address: str) -> str:
    """For a member that has lost its data, and does not know how the others are."""
    return (
        f"{rejoin_steps(name, address)}. If the others have no majority without it, found the cluster again from a "
        "backup or from their data: `balancer cluster snapshot --help`"
    )
