"""What a changed configuration makes of an earlier session."""

import pytest
from msgspec.structs import replace

from balancer.clock import wall
from balancer.config.model import Oidc, Provider
from balancer.errors import TOKEN_REQUIRED, USER_DENIED
from balancer.protocols.http1.client_view import ClientView
from balancer.protocols.logins.cookies import Cookies
from balancer.proxy.logins.identities import Identities
from balancer.proxy.logins.sessions import FRESH, Sessions
from tests.support.samples.cache_rules import request

LOGIN = Oidc(
    provider=Provider(issuer="https://id.example"),
    client_id="shop",
    groups=("staff",),
    headers={"X-Email": "email"},
    unverified_emails=True,
)
VIEW = ClientView("", b"https", b"shop.example")


@pytest.mark.parametrize(
    ("groups", "change", "named", "refusal"),
    [
        (["staff", "guests"], {}, (), None),
        (["staff", "guests"], {}, ["groups"], TOKEN_REQUIRED),
        (["staff", "guests"], {"headers": {"X-Groups": "groups"}}, (), TOKEN_REQUIRED),
        (["staff"], {"headers": {"X-Groups": "groups"}}, (), None),
        (["staff"], {"unverified_emails": False}, (), TOKEN_REQUIRED),
        (["staff"], {"scopes": ("openid", "groups")}, (), None),
        (None, {"scopes": ("openid", "groups")}, (), TOKEN_REQUIRED),
        (None, {}, (), USER_DENIED),
    ],
)
def test_a_user_logs_in_again_only_if_the_session_lacks_something(groups, change, named, refusal):
    before, login = Cookies([LOGIN], b"secret", ()), replace(LOGIN, **change)
    session = before.new_session({"sub": "alice", "groups": groups}, wall() - 2 * FRESH)
    cookie = before.name(VIEW.scheme) + b"=" + before.seal("session", VIEW).close(session)
    sessions = Sessions(login, Cookies([login], b"secret", named), Identities(), named)
    assert sessions.identity(request(f"Cookie: {cookie.decode()}"), VIEW).refusal is refusal
