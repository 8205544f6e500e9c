"""Which clients of a route need an allowed network, a login, or both."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from balancer.config import model
from balancer.errors import Outcome
from balancer.protocols.http1.request import parse_request_head
from balancer.proxy.exchange.admission import ANONYMOUS
from balancer.proxy.exchange.exchange import Exchange
from balancer.proxy.gates.gate import GateSources
from balancer.proxy.gates.route_gates import gates_of

ANN = model.BasicAuth(users=("ann:{PLAIN}ab12",))
OFF = model.BasicAuth()
NO_SERVICE = model.ForwardAuth()
OFFICE, GUEST, BANNED = "10.0.0.1", "192.0.2.1", "10.9.0.1"


def statuses(listener: dict[str, Any], route: dict[str, Any]) -> list[int]:
    """The status for clients of each kind without a login. 200: the request passes all gates."""
    gates = gates_of(
        model.Listener(name="web", bind=(), **listener),
        model.Route(name="all", action=model.PoolAction(pool="a"), **route),
        GateSources({}, {}),
    )
    head = parse_request_head(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", model.ListenerLimits())

    def refusal(outcome: Outcome, fields: bytes = b"") -> int:
        return outcome.status

    found = []
    for client in (OFFICE, GUEST, BANNED):
        exchange = cast(
            Exchange,
            SimpleNamespace(
                head=head, client_address=lambda client=client: client, refusal=refusal, log_in=len, admission=ANONYMOUS
            ),
        )
        found.append(next((cast(int, answer) for gate in gates if (answer := gate.check(exchange))), 200))
    return found


@pytest.mark.parametrize(
    ("listener", "route", "expected"),
    [
        ({"allow": ("10.0.0.0/8",), "basic_auth": ANN}, {}, [401, 403, 401]),
        ({"allow": ("10.0.0.0/8",), "basic_auth": ANN}, {"satisfy": "any"}, [200, 401, 200]),
        # Without a login, the networks alone decide.
        ({"allow": ("10.0.0.0/8",), "satisfy": "any"}, {}, [200, 403, 200]),
        ({"allow": ("10.0.0.0/8",), "satisfy": "any", "basic_auth": ANN}, {"basic_auth": OFF}, [200, 403, 200]),
        ({"allow": ("10.0.0.0/8",), "satisfy": "any"}, {"forward_auth": NO_SERVICE}, [200, 403, 200]),
        ({"deny": ("10.9.0.0/16",), "satisfy": "any"}, {}, [200, 200, 403]),
        # Only networks in `allow` replace a login. A `deny` refuses, unless it makes exceptions from that `allow`.
        ({"deny": ("10.9.0.0/16",), "satisfy": "any", "basic_auth": ANN}, {}, [401, 401, 403]),
        ({"allow": ("all",), "deny": ("10.9.0.0/16",), "satisfy": "any", "basic_auth": ANN}, {}, [200, 200, 401]),
        ({"allow": ("10.0.0.0/8",), "satisfy": "any", "basic_auth": ANN}, {"deny": ("10.9.0.0/16",)}, [200, 401, 403]),
        ({"satisfy": "any", "basic_auth": ANN}, {}, [401, 401, 401]),
    ],
)
def test_networks_and_logins_protect_routes_as_configured(
    listener: dict[str, Any], route: dict[str, Any], expected: list[int]
) -> None:
    assert statuses(listener, route) == expected
