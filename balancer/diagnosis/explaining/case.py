"""The shared state of one explanation: the question, its listener, and the explanation that the steps fill in."""

from typing import Final

from balancer.clock import monotonic
from balancer.config import model
from balancer.config.guarded_paths.protections import Protection, protections
from balancer.config.schema.path_pattern import Groups
from balancer.diagnosis.explaining.backends import PoolBackends, Running
from balancer.diagnosis.explaining.explanation import Action, ChosenListener, Client, Explanation
from balancer.diagnosis.explaining.field_changes import NEW_ID
from balancer.diagnosis.explaining.listener_choice import protocol_of
from balancer.diagnosis.explaining.question import UNIX, Asked
from balancer.diagnosis.explaining.secrecy import Secrecy
from balancer.errors import CLIENT_BLOCKED, MAINTENANCE, BalancerError, Outcome
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.http1.message import RequestHead
from balancer.routing.lookup_tables import LookupTables
from balancer.routing.values import RequestValues
from balancer.transport.tls.client_certificate import ClientCertificate

LOCAL_CLIENT: Final = "127.0.0.1"  # the client, if the question names none


class RefusalError(BalancerError):
    """Raised when the balancer would refuse the request. `fields` are header fields of the response, each ended by
    CRLF.
    """

    def __init__(self, outcome: Outcome, text: str, fields: bytes = b"") -> None:
        super().__init__(text)
        self.outcome = outcome
        self.fields = fields

    def action(self, status: int | None) -> Action:
        return Action(kind="refusal", text=str(self), status=status, reason=self.outcome.reason)


class Case:
    """`peer` is the address that connects to the listener, or "" on a Unix socket. `running` is None for a file."""

    def __init__(self, config: model.Config, listener: model.Listener, asked: Asked, running: Running | None) -> None:
        self.config = config
        self.listener = listener
        self.asked = asked
        self.running = running
        self.secrecy = Secrecy(reveals=running is None)
        usual = "" if all(bind.path for bind in listener.bind) else LOCAL_CLIENT
        self.peer = usual if asked.client is None else asked.client
        addresses = tuple(bind.text for bind in listener.bind)
        self.found = Explanation(
            listener=ChosenListener(name=listener.name, addresses=addresses, protocol=protocol_of(listener)),
            client=Client(address=self.peer or UNIX),
        )
        self._protections: dict[tuple[str, str], Protection] | None = None
        self._tables = LookupTables(listener.maps) if listener.maps else None

    def values(self, head: RequestHead, view: ClientView, route: model.Route | None = None) -> RequestValues:
        """Return the values of a request. With a `route`, they include the groups of its pattern."""
        groups = Groups(None if route is None else route.match.path_regex)
        capture = groups.capture if groups.names else None
        return RequestValues(head, view, head.request_id or NEW_ID, self, tables=self._tables, capture=capture)

    def protection(self, route: model.Route) -> Protection:
        if self._protections is None:
            self._protections = protections(self.config)
        return self._protections.get((self.listener.name, route.name), Protection())

    def check_restrictions(self, client: str, route: str = "") -> None:
        """Raises RefusalError, where `try_restrict` refuses."""
        restrictions = None if self.running is None else self.running.restrictions
        if restrictions is None:
            return
        if restrictions.is_blocked(client):
            raise RefusalError(CLIENT_BLOCKED, f"{client} is blocked; `balancer status` says until when")
        if restrictions.is_in_maintenance(route):
            text = f"the route {route} is in maintenance; `balancer status` says until when"
            raise RefusalError(MAINTENANCE, text, restrictions.maintenance_fields(route, monotonic()))

    def certificate_value(self, name: str) -> bytes:
        """Return the value for a client without a certificate."""
        return ClientCertificate(None).value(name)

    def backends(self, name: str) -> PoolBackends:
        return PoolBackends(
            next(pool for pool in self.config.pools if pool.name == name), self.running, self.config.pools
        )
