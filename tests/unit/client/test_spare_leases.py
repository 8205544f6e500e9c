"""Spare leases end with their event loop."""

import asyncio

from balancer.client.background import Background, Cleanup
from balancer.client.spare_leases import Spare, SpareLeases


def test_a_spare_lease_that_expires_while_its_loop_ends_is_revoked_without_an_error() -> None:
    spares = SpareLeases(Background())
    errors, revoked = [], []

    async def revoke() -> None:
        revoked.append(1)
        await asyncio.sleep(0.1)

    async def main() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context))
        spares.keep(Spare(1, 10, 10, 0.0, Cleanup(revoke, "")), 0.05)

    asyncio.run(main())
    assert revoked
    assert not errors
