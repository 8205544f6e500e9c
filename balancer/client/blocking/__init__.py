"""The client for blocking code, such as Django, Flask, Celery and scripts.

    client = Coordination("10.0.0.1:2379,10.0.0.2:2379")
    with client.lock("deploy") as grant:
        deploy(grant.token)

It passes each call to the asyncio client, which runs in a thread of its own. So leases are renewed while callers work.
"""

from balancer.client.blocking.coordination import Coordination
from balancer.client.blocking.election import Election, Leadership
from balancer.client.blocking.lease import Lease, Registration
from balancer.client.blocking.lock import Acquisition, Grant, Lock
from balancer.client.blocking.stream import Stream, Watch

__all__ = [
    "Acquisition",
    "Coordination",
    "Election",
    "Grant",
    "Leadership",
    "Lease",
    "Lock",
    "Registration",
    "Stream",
    "Watch",
]
