"""What `allow` and `deny` of a listener and of its route demand together.

Invariant: a route can only narrow the lists of its listener, unless it lifts one of them by an explicit word.
"""

from collections.abc import Iterator
from typing import Final

from balancer.config import model
from balancer.proxy.exchange.route_plan import Gate
from balancer.proxy.gates.gate import AccessRule, Verdict
from balancer.proxy.gates.network_gate import NetworkGate
from balancer.routing.networks import AccessList, access_list
from balancer.routing.values import RequestValues

NETWORKS_MAX: Final = 4  # `explain` lists at most this number of networks for `allow`, and as many for `deny`
_ALL: Final = "all"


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

    @property
    def refuses_some(self) -> bool:
        return any(self.demands())

    @property
    def is_allowlist(self) -> bool:
        return bool(self.allow) and _ALL not in self.allow

    def demands(self) -> Iterator[Networks]:
        """Yield the allowlist and the bans apart, because a route can lift each. `deny: all` is part of the first."""
        if _ALL not in self.allow and (self.allow or _ALL in self.deny):
            yield Networks(self.allow, () if self.allow else (_ALL,))
        if any(entry != _ALL for entry in self.deny):
            yield self.only_bans()

    def only_bans(self) -> Networks:
        """`allow` stays, because it has the exceptions from the bans."""
        is_open = _ALL in self.allow or not (self.allow or _ALL in self.deny)
        return self if is_open else Networks((*self.allow, _ALL), self.deny)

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
    """`satisfy: any`: a client that all `lists` admit needs no login. It refuses nobody, so it has no gate."""

    kind = "networks"

    lists: tuple[Networks, ...]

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


def one_is_enough(listener: model.Listener, route: model.Route) -> bool:
    """Whether a client needs either an allowed network or a login for this route, instead of both."""
    return (route.satisfy or listener.satisfy) == "any"


def network_rules(listener: model.Listener, route: model.Route, *, has_login: bool) -> list[Networks | Exemption]:
    """Return the lists that a client must pass, and then those that spare it the login."""
    inherited, own = _inherited(listener, route), Networks(route.allow, route.deny)
    required, sufficient = [inherited, own], []
    if has_login and one_is_enough(listener, route):  # as in nginx, only `allow` replaces a login
        if listener.allow and "allow" not in route.lifted:
            if listener.satisfy == "any":
                required.remove(inherited)
                sufficient.append(inherited)
            elif not own.allow:  # the route can only mean the listener's `allow`
                required[0] = inherited.only_bans()
                sufficient.append(inherited)
        if own.allow:
            required.remove(own)
            sufficient.append(own)
    rules: list[Networks | Exemption] = [each for each in dict.fromkeys(required) if each.refuses_some]
    return [*rules, Exemption(tuple(dict.fromkeys(sufficient)))] if sufficient else rules


def _inherited(listener: model.Listener, route: model.Route) -> Networks:
    lists = Networks(listener.allow, () if "deny" in route.lifted else listener.deny)
    return lists.only_bans() if "allow" in route.lifted else lists
