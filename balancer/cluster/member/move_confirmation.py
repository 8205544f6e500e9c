"""Passes an operator's confirmation on to the members that have moved (move_rules.py)."""

import asyncio
from collections.abc import Collection, Sequence

from balancer.cluster.member.bootstrap_rules import in_words
from balancer.cluster.member.move_rules import copied
from balancer.cluster.peers.connection import PeerError
from balancer.cluster.peers.frames import Answer, Ask, Move
from balancer.cluster.peers.peers import Peers


async def confirm(addresses: Collection[str], waiting: Sequence[Move], peers: Peers) -> str:
    """Confirm the `waiting` moves to these addresses. Return why that has failed, or ""."""
    moves = [move for move in waiting if move.address in addresses]
    if unknown := sorted(set(addresses).difference(move.address for move in moves)):
        return f"no member waits for the confirmation of a move to {in_words(unknown)}; see `balancer status`"
    if names := copied(moves):
        return f"these addresses have copies of {in_words(names)}, and only one of them may vote"
    own = peers.identity
    # This member may be among them, and then changes its identity.
    others = [move for move in moves if move.address != own.address]
    problems = await asyncio.gather(*(_confirm_at(move, peers) for move in others))
    for move in moves:
        if move.address == own.address:
            problems.append(_refusal(move, peers.on_ask(Ask(own.name, own.uuid, confirms=move))))
    return "; ".join(filter(None, problems))


async def _confirm_at(move: Move, peers: Peers) -> str:
    own = peers.identity
    try:
        return _refusal(move, await peers.ask(move.address, Ask(own.name, own.uuid, confirms=move)))
    except PeerError as error:
        return f"{move.address} was not reached: {error}"


def _refusal(move: Move, answer: Answer) -> str:
    if move in answer.moves:
        return ""
    return f"{move.address} needs no confirmation any more; see `balancer status` there"
