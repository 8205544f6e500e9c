"""A refusal without an exchange, as the formats of the access log read it."""

from balancer.clock import wall
from balancer.errors import Outcome
from balancer.telemetry.chosen_log import ChosenLog
from balancer.telemetry.logged_request import LoggedRequest


class LoggedRefusal(LoggedRequest):
    """`request` is the method and the target, and `out` is the whole response."""

    def __init__(
        self,
        chosen: ChosenLog,
        client: bytes,
        outcome: Outcome,
        *,
        request: tuple[bytes, bytes],
        out: bytes,
        seconds: float,
    ) -> None:
        self._client = client
        self._out = out
        self.now = wall()
        self.request_id = b"-"
        self.listener = chosen.listener
        self.route = chosen.route
        self.method, self.target = request
        self.protocol = b"-"
        self.status = outcome.status
        self.outcome = outcome
        self.total = seconds
        self.head = None
        self.grpc_status = -1

    def client(self) -> bytes:
        return self._client

    def bytes_out(self) -> int:
        return len(self._out)

    def body_bytes_out(self) -> int:
        return len(self._out) - self._out.find(b"\r\n\r\n") - 4
