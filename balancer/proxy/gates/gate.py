"""What gates share. `Gate` is in `exchange/route_plan.py`, and `route_gates.py` has the list of gates."""

from collections.abc import Awaitable, Mapping
from typing import TYPE_CHECKING, ClassVar, Literal, NamedTuple, Protocol

import msgspec

from balancer.config import model
from balancer.config.guarded_paths.protections import Protection
from balancer.errors import CLIENT_DENIED, Outcome
from balancer.proxy.exchange.route_plan import Gate
from balancer.routing.values import RequestValues

if TYPE_CHECKING:
    from balancer.proxy.exchange.exchange import Exchange
    from balancer.proxy.exchange.local_replies import LocalReply
    from balancer.proxy.logins.login_plans import LoginPlans
    from balancer.proxy.upstream.pool_plan import PoolPlan


class Verdict(NamedTuple):
    """What `explain` says about a rule. `outcome` and `fields` are those of a refusal."""

    word: Literal["passes", "refuses", "skipped"]
    text: str
    outcome: Outcome = CLIENT_DENIED
    fields: bytes = b""


class AccessRule(msgspec.Struct, frozen=True):
    """The settings of a gate that needs only the request. Routes with equal rules count as equally protected."""

    kind: ClassVar[str]

    def gate(self) -> Gate:
        raise NotImplementedError

    def explain(self, request: RequestValues, route: model.Route) -> Verdict:
        raise NotImplementedError


class Login(Protocol):
    """A `Gate` that some clients need not pass. It cannot inherit from `Gate`, which is compiled."""

    checks_login: bool

    def check(self, exchange: Exchange) -> LocalReply | Awaitable[LocalReply | None] | None: ...

    def skip(self, exchange: Exchange) -> None:
        """Called instead of `check` if the client needs no login for this request."""


class GateSources(msgspec.Struct, frozen=True):
    """What gates may need. `files` are the contents of the files that the configuration names, by path."""

    files: Mapping[str, bytes]
    pools: Mapping[str, PoolPlan]
    logins: LoginPlans | None = None
    protection: Protection = Protection()
