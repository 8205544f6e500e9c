"""What `jwt` changes in the gates and plans of routes."""

from msgspec.structs import replace

from balancer.config import model
from balancer.config.model.tables import LookupTable
from balancer.proxy.gates.route_gates import gate_order
from balancer.proxy.plans.routes import shared_settings

LISTENER = model.Listener(name="web", bind=(), maps={"plan": LookupTable(of="{user}")})


def test_a_limit_by_a_table_of_users_precedes_a_password_and_follows_a_token():
    limit = model.RateLimit(name="a", by="{map.plan}", count=1, period=1, burst=1)
    route = {"name": "a", "action": model.RespondAction(), "rate_limits": (limit,)}
    password, jwt = model.BasicAuth(file="/users"), model.Jwt(provider=model.Provider(issuer="a"))
    assert gate_order(LISTENER, model.Route(**route, basic_auth=password)) == [limit, password]
    assert gate_order(LISTENER, model.Route(**route, jwt=jwt)) == [model.TokenLogins(jwt=jwt), limit]


def test_routes_are_planned_again_when_their_listener_gets_tokens_or_other_tables():
    with_tokens = replace(LISTENER, token_values=("header.authorization",))
    assert shared_settings(LISTENER) != shared_settings(with_tokens) != shared_settings(replace(with_tokens, maps={}))
