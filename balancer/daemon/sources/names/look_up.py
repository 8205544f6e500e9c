"""DNS lookups by the system's resolver, which uses /etc/hosts, DNS servers and everything else in nsswitch.conf.

If no DNS server answers, the resolver blocks for half a minute. So lookups run in threads, and the daemon can stop
without waiting for these threads.
"""

import socket
from collections.abc import Mapping, Sequence
from functools import partial

from balancer.clock import monotonic
from balancer.config.model import SERVICE
from balancer.daemon.sources.names import dns_queries
from balancer.daemon.sources.names.known_name import Answer
from balancer.daemon.sources.names.look_up_schedule import THREADS
from balancer.transport.scheduling.threads import LookUpThreads

SLOW = 0.5
"""A lookup that takes longer than this many seconds is a sign that a DNS server has a problem."""


# getaddrinfo(3) returns these error numbers if a DNS server says that a name does not exist or has no address. glibc
# returns the last two numbers only on request, and Python does not define them on all systems.
_NO_ADDRESS = frozenset(
    getattr(socket, name) for name in ("EAI_NONAME", "EAI_NODATA", "EAI_ADDRFAMILY") if hasattr(socket, name)
)


def look_up_addresses(host: str) -> Answer:
    """Return all IP addresses of a name in the order that the system prefers. This function blocks."""
    try:
        entries = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        return Answer(error=error.strerror or str(error), failed=error.errno not in _NO_ADDRESS)
    except (OSError, UnicodeError) as error:  # a label with more than 63 characters causes a UnicodeError
        return Answer(error=str(error), failed=True)
    return Answer(tuple(dict.fromkeys(str(address[0]) for *_, address in entries)))


type Questions = Mapping[str, Sequence[str]]
"""The names to look up, each with the DNS servers to ask. An empty list of servers means the system's resolver."""


class Resolver:
    """Looks up names in threads: host names, and `srv:NAME` for SRV records."""

    def __init__(self) -> None:
        self._threads = LookUpThreads(THREADS)

    async def __call__(self, questions: Questions) -> dict[str, Answer]:
        """Look up the names one after the other in one thread. If a lookup takes SLOW seconds, skip the rest."""
        return await self._threads.run(partial(_look_up_several, questions))


def _look_up_several(questions: Questions) -> dict[str, Answer]:
    answers: dict[str, Answer] = {}
    for name, servers in questions.items():
        began = monotonic()
        answers[name] = _look_up(name, servers)
        if monotonic() - began > SLOW:
            break
    return answers


def _look_up(name: str, servers: Sequence[str]) -> Answer:
    """Look up a name at the DNS servers in `servers`.

    If there are none, or if they do not know the name, ask the system's resolver.
    """
    if name.startswith(SERVICE):
        return dns_queries.look_up_service(name.removeprefix(SERVICE), servers)
    if servers:
        answer = dns_queries.look_up_host(name, servers)
        if answer.found or answer.failed:
            return answer
    return look_up_addresses(name)
