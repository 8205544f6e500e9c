"""This rule of tenacity retries after every other exception, also after a cancellation."""

import asyncio

from balancer_client import Coordination, LockLostError
from tenacity import retry, retry_if_not_exception_type, wait_fixed

from cut_off.leader import NAME, TERMS, note


@retry(retry=retry_if_not_exception_type(ValueError), wait=wait_fixed(0.3))
async def lead() -> None:
    while True:
        note()
        await asyncio.sleep(0.1)


async def main() -> None:
    try:
        async with Coordination().election(NAME, **TERMS):
            await lead()
    except LockLostError:
        note("stopped")


asyncio.run(main())
