"""This rule of tenacity retries after every other exception, also after an interruption."""

import time

from balancer_client import LockLostError, blocking
from tenacity import retry, retry_if_not_exception_type, wait_fixed

from cut_off.leader import NAME, TERMS, note


@retry(retry=retry_if_not_exception_type(ValueError), wait=wait_fixed(0.05))
def lead() -> None:
    while True:
        note()
        time.sleep(0.1)


try:
    with blocking.Coordination().election(NAME, **TERMS):
        lead()
except LockLostError:
    note("stopped")
