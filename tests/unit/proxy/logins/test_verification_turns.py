"""The queue for the verification of tokens."""

import asyncio

from balancer.proxy.logins.providers import VerificationTurns


async def test_a_gateway_may_bring_new_tokens_on_twenty_full_connections() -> None:
    turns = VerificationTurns(asyncio.get_running_loop())
    waits = [turns.wait("192.0.2.1") for _ in range(20 * 100)]
    assert all(await asyncio.gather(*waits))
