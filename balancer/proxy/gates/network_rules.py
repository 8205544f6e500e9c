"""The gates for `allow` and `deny`, and what `explain` says about them."""

from typing import Final

from balancer.config import model
from balancer.config.model.access_rules import AccessRules
from balancer.config.model.listeners import LoginSettings
from balancer.proxy.exchange.route_plan import Gate
from balancer.proxy.gates.gate import AccessRule, Verdict
from balancer.proxy.gates.network_gate import NetworkGate
from balancer.routing.networks import AccessList, access_list
from balancer.routing.values import RequestValues

NETWORKS_MAX: Final = 4  # `explain` lists at most this number of networks for `allow`, and as many for `deny`


class Networks(AccessRule, frozen=True):
    """The lists of a listener or of a route."""

    kind = "networks"

    allow: tuple[str, ...]
    deny: tuple[str, ...]

    @property
    def clients(self) -> AccessList:
        clients = access_list(self.allow, self.deny)
        assert clients is not None
        return clients

    def gate(self) -> Gate:
        return NetworkGate(self.clients)

    def explain(self, request: RequestValues, route: model.Route) -> Verdict:
        name = request.view.address or "unix"
        if self.clients.admits(request.view.address):
            return Verdict("passes", f"{name} is allowed ({self.describe(route)})")
        return Verdict("refuses", f"{name} is not allowed ({self.describe(route)})")

    def describe(self, route: model.Route) -> str:
        owner = "route" if (self.allow, self.deny) == (route.allow, route.deny) else "listener"
        by_key = ("allow", self.allow), ("deny", self.deny)
        return f"{owner}: {'; '.join(f'{key} {_networks_text(items)}' for key, items in by_key if items)}"


class Exemption(AccessRule, frozen=True):
    """`satisfy: any`: a client that all `lists` admit needs only the logins in `kept`. It has no gate."""

    kind = "networks"

    lists: tuple[Networks, ...]
    kept: tuple[LoginSettings, ...]

    def instead_of(self, login: LoginSettings) -> LoginSettings | None:
        """Return the part of `login` that such a client still needs."""
        return next((each for each in self.kept if type(each) is type(login)), None)

    def explain(self, request: RequestValues, route: model.Route) -> Verdict:
        client = request.view.address
        name = client or "unix"
        for each in self.lists:
            if not each.clients.admits(client):
                return Verdict("skipped", f"{name} is not allowed, but may log in ({each.describe(route)})")
        return Verdict("passes", f"{name} is allowed ({'; '.join(each.describe(route) for each in self.lists)})")


def _networks_text(networks: tuple[str, ...]) -> str:
    more = len(networks) - NETWORKS_MAX
    return ", ".join(networks[:NETWORKS_MAX]) + (f" and {more:,} more" if more > 0 else "")


def network_rules(rules: AccessRules) -> list[Networks | Exemption]:
    """Return the lists that a client must pass, and then those that spare it a login."""
    required: list[Networks | Exemption] = [Networks(*each) for each in rules.required]
    if not rules.sufficient:
        return required
    return [*required, Exemption(tuple(Networks(*each) for each in rules.sufficient), tuple(rules.kept_logins))]
