"""Runs a member in its network namespace: this process binds the addresses, as the supervisor would, and becomes the
member process.

`python -m tests.integration.coordination.real_member ORDERS SEGMENT SNAPSHOT`: ORDERS are those for
`balancer.daemon.member`, but the descriptors of the sockets in them are ignored. SEGMENT is the size of a segment of
the log in bytes, and SNAPSHOT the number of entries between two snapshots. Both are smaller than usual, so that a test
of a few minutes has many segments and snapshots.
"""

import ctypes
import signal
import sys

import msgspec

from balancer.cluster.member import driver, member
from balancer.daemon.member_process import member_main
from balancer.fleet.member.messages import MemberStart
from balancer.transport.sockets.listening import bind_sockets
from tests.support.cluster.admin_token import known_admin_token
from tests.support.cluster.small_segments import use_small_segments

_PR_SET_PDEATHSIG = 1


def main() -> None:
    """Run the member process."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)  # this also ends a process that is stopped
    use_small_segments(int(sys.argv[2]))
    driver.SNAPSHOT_EVERY = int(sys.argv[3])
    member.AdminToken = known_admin_token
    orders = msgspec.json.decode(sys.argv[1], type=MemberStart)
    (peer,) = bind_sockets(orders.cluster.peer, 1)
    (client,) = bind_sockets(orders.cluster.client, 1)
    orders = msgspec.structs.replace(orders, peer=peer.detach(), client=client.detach())
    sys.argv[1] = msgspec.json.encode(orders).decode()
    member_main.main()


if __name__ == "__main__":
    main()
