"""Takes a decoded request of any protocol to its method, after it has found and checked the caller.

All protocols at one address share one dispatcher. So they also share the memory budget, and the limits for the log.
"""

import asyncio
from collections.abc import Callable

import msgspec

from balancer.cluster.api import client_urls
from balancer.cluster.api.callers import Callers
from balancer.cluster.api.methods import Method, methods_of
from balancer.cluster.api.required_leader import RequiredLeader
from balancer.cluster.api.service import CoordinationService
from balancer.cluster.store import checks
from balancer.cluster.store.command import ANYONE, Ticket
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.refusals import USER_EMPTY
from balancer.cluster.store.requests_of_users import AuthenticateRequest
from balancer.cluster.store.responses import MemberListResponse
from balancer.transport.api.http_message import Request
from balancer.transport.api.http_rules import Budget

type TicketReader = Callable[[], Ticket | None]

WAITING = ("Lock/Lock", "Election/Campaign")
"""The methods that wait for other clients, without a time limit."""


class Dispatcher:
    """With `own`, all requests come from the balancer itself."""

    def __init__(self, service: CoordinationService, budget: Budget, *, own: bool = False) -> None:
        self.service = service
        self.budget = budget
        self.has_both_protocols = False  # see `client_urls`
        self.methods = methods_of(service)
        self.callers = Callers(service.users, own=own)
        self.leader = RequiredLeader(service)
        self.joining = asyncio.Lock()  # lets only one watch stream at a time hold parts that the budget does not count

    async def call(
        self, method: Method, request: Request, asked: msgspec.Struct, ticket: TicketReader | None = None
    ) -> msgspec.Struct:
        """Return the answer to `asked`, or raise the CoordinationError for the client.

        `request` has the credentials. `ticket` reads the ticket of a numbered change, once the caller is accepted.
        """
        callers, access, caller = self.callers, method.access, ANYONE
        try:
            try:
                caller = await callers.of(request, access)
                await callers.check(caller, access)
            except CoordinationError:
                checks.check(asked)  # as in etcd, an invalid request is reported first
                raise
            if ticket is not None:
                caller = caller._replace(ticket=ticket())
            try:
                result = await method.call(asked, caller)
            except CoordinationError as error:
                if caller.user or error.message != USER_EMPTY.message or not self.service.users.enabled:
                    raise
                # Users were enabled, but this member did not know it yet. The call had no effect. So find the user of
                # the request, and repeat the call.
                await asyncio.sleep(0)  # yield once, so that a waiting lock call can release its claim first
                found = await callers.of(request, access)
                await callers.check(found, access)
                result = await method.call(asked, found._replace(ticket=caller.ticket))
        except CoordinationError as error:
            callers.refused(request, error, asked.name if isinstance(asked, AuthenticateRequest) else caller.user)
            raise method.shown(error) from None
        if method.logged:
            callers.administered(request, caller, asked)
        if self.has_both_protocols and isinstance(result, MemberListResponse):
            return client_urls.for_client(result, request.client)
        return result
