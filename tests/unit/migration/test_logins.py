"""Logins by another service in nginx and Caddy, as Authelia, Authentik and oauth2-proxy document them."""

from pathlib import Path

import pytest
import yaml

from balancer.migration.plan import Listener, Loss, Match, Plan, Rule
from balancer.migration.writer import write
from tests.support.samples.imported import Result, imported

# https://oauth2-proxy.github.io/oauth2-proxy/configuration/integrations/nginx
OAUTH2 = """
location /oauth2/ {
    proxy_pass http://127.0.0.1:4180;
    proxy_set_header Host $host;
    proxy_set_header X-Real-IP $remote_addr;
    proxy_set_header X-Auth-Request-Redirect $request_uri;
}
location = /oauth2/auth {
    proxy_pass http://127.0.0.1:4180;
    proxy_set_header Host $host;
    proxy_set_header X-Real-IP $remote_addr;
    proxy_set_header X-Forwarded-Uri $request_uri;
    proxy_set_header Content-Length "";
    proxy_pass_request_body off;
}
location / {
    auth_request /oauth2/auth;
    error_page 401 = @oauth2_signin;
    auth_request_set $user $upstream_http_x_auth_request_user;
    auth_request_set $email $upstream_http_x_auth_request_email;
    proxy_set_header X-User $user;
    proxy_set_header X-Email $email;
    auth_request_set $auth_cookie $upstream_http_set_cookie;
    add_header Set-Cookie $auth_cookie;
    proxy_pass http://backend:1/;
}
location @oauth2_signin {
    return 302 /oauth2/sign_in?rd=$scheme://$host$request_uri;
}
"""
# https://www.authelia.com/integration/proxies/nginx/
AUTHELIA = """
set $upstream_authelia http://authelia:9091/api/authz/auth-request;
location /internal/authelia/authz {
    internal;
    proxy_pass $upstream_authelia;
    proxy_set_header X-Original-Method $request_method;
    proxy_set_header X-Original-URL $scheme://$host$request_uri;
    proxy_set_header X-Forwarded-For $remote_addr;
    proxy_set_header Content-Length "";
    proxy_set_header Connection "";
    proxy_pass_request_body off;
}
location / {
    auth_request /internal/authelia/authz;
    auth_request_set $user $upstream_http_remote_user;
    auth_request_set $groups $upstream_http_remote_groups;
    proxy_set_header Remote-User $user;
    proxy_set_header Remote-Groups $groups;
    auth_request_set $redirection_url $upstream_http_location;
    error_page 401 =302 $redirection_url;
    proxy_pass http://nextcloud:1;
}
"""
# https://docs.goauthentik.io/add-secure-apps/providers/proxy/server_caddy
AUTHENTIK = """
route {
    reverse_proxy /outpost.goauthentik.io/* http://outpost:9000
    forward_auth http://outpost:9000 {
        uri /outpost.goauthentik.io/auth/caddy
        copy_headers X-Authentik-Username X-Authentik-Groups
        trusted_proxies private_ranges
    }
    reverse_proxy app:1234
}
"""
# https://oauth2-proxy.github.io/oauth2-proxy/configuration/integrations/caddy
OAUTH2_CADDY = """
handle /oauth2/* {
    reverse_proxy oauth2:4180 {
        header_up X-Real-IP {remote_host}
        header_up X-Forwarded-Uri {uri}
    }
}
handle {
    forward_auth oauth2:4180 {
        uri /oauth2/auth
        header_up X-Real-IP {remote_host}
        copy_headers X-Auth-Request-User>X-User
        @error status 401
        handle_response @error {
            redir * /oauth2/sign_in?rd={scheme}://{host}{uri}
        }
    }
    reverse_proxy upstream:3000
}
"""


@pytest.fixture
def server(tmp_path: Path):  # type: ignore[no-untyped-def]
    return lambda text: imported(f"server {{ listen 80; {text} }}", tmp_path, "nginx.conf")


@pytest.fixture
def site(tmp_path: Path):  # type: ignore[no-untyped-def]
    return lambda text: imported(f":80 {{\n{text}\n}}\n", tmp_path, "Caddyfile")


def test_a_login_by_oauth2_proxy_behind_nginx_is_imported(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(OAUTH2)
    login = made.routes[-1]["forward_auth"]
    assert made.pools[login.pop("pool")]["backends"] == ["127.0.0.1:4180"]
    assert login == {
        "path": "/oauth2/auth",
        "copy_headers": ["X-Auth-Request-User>X-User", "X-Auth-Request-Email>X-Email"],
        "sign_in": "/oauth2/sign_in?rd={url}",
    }
    assert [route["name"] for route in made.routes if "forward_auth" in route] == [made.order[-1]]
    assert made.omissions == ""
    # Without --whitelist-domain, oauth2-proxy accepts only a path in `rd`.
    internal: Result = server(OAUTH2.replace("= @oauth2_signin;", "= /oauth2/sign_in;"))
    assert internal.routes[-1]["forward_auth"]["sign_in"] == "/oauth2/sign_in?rd={target}"


def test_a_login_by_authelia_behind_nginx_is_imported(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(AUTHELIA)
    assert made.routes[-1]["forward_auth"] == {
        "pool": "authelia",
        "path": "/api/authz/auth-request",
        "copy_headers": ["Remote-User", "Remote-Groups"],
        "sign_in": "{location}",
        "headers": {"set": {"Host": "authelia:9091"}},
    }
    assert made.routes[0]["respond"] == {"status": "404"}  # the internal location
    assert made.omissions == ""


def test_a_login_by_authentik_behind_caddy_is_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(AUTHENTIK)
    assert [route.get("forward_auth") for route in made.routes] == [
        None,
        {
            "pool": "outpost",
            "path": "/outpost.goauthentik.io/auth/caddy",
            "copy_headers": ["X-Authentik-Username", "X-Authentik-Groups"],
        },
    ]


def test_a_login_by_oauth2_proxy_behind_caddy_is_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(OAUTH2_CADDY)
    assert made.routes[-1]["forward_auth"] == {
        "pool": "oauth2",
        "path": "/oauth2/auth",
        "copy_headers": ["X-Auth-Request-User>X-User"],
        "sign_in": "/oauth2/sign_in?rd={url}",
    }
    assert "forward_auth" not in made.routes[0]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("auth_request /missing;", "/missing does not only lead to a service"),
        ("auth_request /js;", "/js does not only lead to a service"),
        ("auth_request /odd/$host;", "the address of the service depends on the request"),
        ("auth_request /odd;", "a field for the service has no counterpart"),
        ("auth_jwt site;", "tokens need `jwt`"),
    ],
)
def test_logins_of_nginx_without_a_counterpart_keep_a_part_closed(server, text: str, reason: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "location /js { js_content a.b; }"
        "location /odd { proxy_set_header X-Cipher $ssl_cipher; proxy_pass http://auth:1; }"
        f"location /app/ {{ {text} proxy_pass http://app:1; }}"
    )
    assert reason in made.omissions
    closed = [route for route in made.routes if route.get("respond", {}).get("status") == "403"]
    assert closed
    assert made.route("app").get("enabled") == "false" or closed[-1]["match"]["not"]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("forward_auth auth:1 {\n uri /by/{host}\n}", "the path for the service depends on the request"),
        ("forward_auth auth:1 {\n uri /a\n method POST\n}", "`method` of a login has no counterpart"),
        ("forward_auth {host}:1 {\n uri /a\n}", "the address of the service depends on the request"),
        (
            "forward_auth auth:1 {\n uri /a\n handle_response {\n respond ok\n }\n}",
            "only a redirect for the status 401",
        ),
        ("forward_auth @odd auth:1 {\n uri /a\n}", "there is no matcher @odd"),
    ],
)
def test_logins_of_caddy_without_a_counterpart_keep_a_part_closed(site, text: str, reason: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = site(f"{text}\nreverse_proxy app:1")
    assert reason in made.omissions
    assert made.routes[0]["respond"]["status"] == "403"
    assert made.route("app")["enabled"] == "false"


def test_a_route_answers_403_if_its_login_cannot_be_imported(site) -> None:  # type: ignore[no-untyped-def]
    made: Result = site("forward_auth auth:1 {\n uri /a\n copy_headers Host\n}\nreverse_proxy app:1")
    assert made.routes[0]["respond"] == {"status": "403"}
    assert "pool" not in made.routes[0]


def test_a_listener_denies_all_clients_if_its_login_cannot_be_imported() -> None:
    """A route with its own networks would open the listener again, so the route is also closed."""
    rules = [Rule(Match(hosts=["a.example"]), {"respond": {}}, {"allow": ["10.0.0.0/8"]}, name="lan")]
    rules.append(Rule(Match(), {"respond": {}}, name="all"))
    settings = {"basic_auth": {"users": ["nobody"]}}
    plan = Plan("Traefik", listeners=[Listener("web", ["0.0.0.0:80"], settings=settings, rules=rules)])
    made = yaml.safe_load(write(plan, {}))
    assert (made["listeners"]["web"]["deny"], "basic_auth" in made["listeners"]["web"]) == (["all"], False)
    assert [route["respond"] for route in made["routes"] if route.get("enabled", True)] == [{"status": 403}, {}]
    assert [omission.loss for omission in plan.omissions] == [Loss.CLOSED]


def test_clients_cannot_forge_fields_that_are_copied_from_the_login_answer(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "location = /auth { proxy_pass http://auth:1; proxy_set_header Host $host; }"
        "location / { auth_request /auth; auth_request_set $token $upstream_http_x_token;"
        ' proxy_set_header Authorization "Bearer $token"; proxy_pass http://app:1; }'
    )
    assert made.routes[-1]["headers"] == {"request": {"remove": ["Authorization"]}}


@pytest.mark.parametrize(
    "locations",
    [
        "location /sys { proxy_pass http://sys:1; location = /sys/check { internal; proxy_pass http://auth:1; } }",
        "location = /sys/check { internal; try_files /none @auth; } location @auth { proxy_pass http://auth:1; }",
    ],
)
def test_other_locations_can_use_the_login_service(server, locations: str) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(f"{locations} location /app {{ auth_request /sys/check; proxy_pass http://app:1; }}")
    login = made.route("app")["forward_auth"]
    assert (login["pool"], login["path"]) == ("auth", "/sys/check")


def test_the_exact_path_of_the_login_service_precedes_patterns(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "location ~ ^/sys/ { return 404; } location /sys { location = /sys/check { proxy_pass http://auth:1;"
        " proxy_set_header Early-Data $ssl_early_data; } }"
        "location /app { auth_request /sys/check; proxy_pass http://app:1; }"
    )
    assert made.route("app")["forward_auth"]["pool"] == "auth"


def test_a_login_of_the_whole_server_does_not_apply_to_its_service(server) -> None:  # type: ignore[no-untyped-def]
    made: Result = server(
        "auth_request /auth; location = /auth { internal; proxy_pass http://auth:1; }"
        "location / { proxy_pass http://app:1; }"
    )
    assert made.routes[-1]["forward_auth"]["pool"] == "auth"
