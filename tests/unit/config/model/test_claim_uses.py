"""Which claims and paths the logins of a configuration take."""

from balancer.config.load import load
from balancer.config.model import Oidc
from balancer.config.model.claim_uses import NO_ROUTE, claims_by_route

FILE = b"""
listeners:
  web:
    bind: "127.0.0.1:80"
    jwt: {issuer: "https://id.example", audiences: shop, from_header: X-Forwarded-Access-Token, headers: {X-Id: sub}}
routes:
  - {name: admin, match: {values: {"{claim.role}": admin}}, pool: app}
  - {name: open, match: {path: /open}, pool: open, jwt: off}
  - {name: shop, pool: app, headers: {request: {set: {X-Plan: "{map.plan}", X-Site: shop}}}}
maps: {plan: {of: "{claim.plan}", values: {a: b}}}
pools: {app: {backends: ["127.0.0.1:1"]}, open: {backends: ["127.0.0.1:2"]}}
"""
CONFIG = load(FILE, "test.yaml", {}).config


def test_a_route_needs_its_own_claims_and_those_of_all_conditions() -> None:
    others = {("web", name): {"role"} for name in (NO_ROUTE, "admin", "open")}
    assert claims_by_route(CONFIG) == others | {("web", "shop"): {"role", "plan"}}


def test_only_the_usual_callback_takes_the_paths_of_oauth2_proxy() -> None:
    assert {"/oauth2/start", "/oauth2/sign_in", "/oauth2/sign_out"} < set(Oidc().own_paths)
    assert set(Oidc(callback_path="/back").own_paths) == {"/back", "/back/start", "/oauth2/logout"}
