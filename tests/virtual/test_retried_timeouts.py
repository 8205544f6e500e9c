"""If a backend does not answer in time, another one gets the request."""

import pytest

from tests.support.virtual.backends import SILENT
from tests.support.virtual.clock import on_time
from tests.support.virtual.daemon import VirtualDaemon
from tests.support.virtual.site import Site


@pytest.mark.parametrize(
    ("keys", "reason", "seconds"), [("", "first_byte_timeout", 60), ("timeouts: {attempt: 5s}", "attempt_timeout", 5)]
)
def test_the_retry_begins_at_the_timeout(virtual: VirtualDaemon, keys: str, reason: str, seconds: int) -> None:
    Site(virtual, 2, keys).backends[0].reply = SILENT
    [late] = (call for call in (virtual.begin(), virtual.begin()) if not call.done)
    assert (late.wait().body, late.seconds) == (b"b", on_time(seconds))
    assert virtual.metric("balancer_retries_total", reason=reason) == 1
