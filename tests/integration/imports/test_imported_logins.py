"""Compares nginx, with the documented settings for three login services, with the import of these settings.

Both products use the same services and the same application.
"""

import json
import socket
from collections.abc import Iterator
from typing import Any
from urllib.parse import unquote, urlsplit

import pytest

from tests.support.daemons.scripted import PATIENCE, Message, Origin, Talk
from tests.support.origins.login_services import SESSION, authelia, authentik, oauth2_proxy
from tests.support.real_parts.beside_nginx import beside_nginx

pytestmark = [pytest.mark.ci, pytest.mark.real_part("nginx")]

SITES = """
server {{
    listen 127.0.0.1:{port};
    server_name oauth2.test;
    location = /oauth2/auth {{
        proxy_pass http://127.0.0.1:{service};
        proxy_set_header Host $host;
        proxy_set_header X-Real-IP $remote_addr;
        proxy_set_header X-Forwarded-Uri $request_uri;
        proxy_set_header Content-Length "";
        proxy_pass_request_body off;
    }}
    location / {{
        auth_request /oauth2/auth;
        error_page 401 = @oauth2_signin;
        auth_request_set $user $upstream_http_x_auth_request_user;
        proxy_set_header X-User $user;
        auth_request_set $auth_cookie $upstream_http_set_cookie;
        add_header Set-Cookie $auth_cookie;
        proxy_pass http://127.0.0.1:{app};
    }}
    location @oauth2_signin {{ return 302 /oauth2/sign_in?rd=$scheme://$host$request_uri; }}
}}
server {{
    listen 127.0.0.1:{port};
    server_name authelia.test;
    set $upstream_authelia http://127.0.0.1:{service}/api/authz/auth-request;
    location /internal/authelia/authz {{
        internal;
        proxy_pass $upstream_authelia;
        proxy_set_header X-Original-Method $request_method;
        proxy_set_header X-Original-URL https://$host$request_uri;
        proxy_set_header Content-Length "";
        proxy_pass_request_body off;
    }}
    location / {{
        auth_request /internal/authelia/authz;
        auth_request_set $user $upstream_http_remote_user;
        proxy_set_header Remote-User $user;
        auth_request_set $redirection_url $upstream_http_location;
        error_page 401 =302 $redirection_url;
        proxy_pass http://127.0.0.1:{app};
    }}
}}
server {{
    listen 127.0.0.1:{port};
    server_name authentik.test;
    location / {{
        auth_request /outpost.goauthentik.io/auth/nginx;
        error_page 401 = @goauthentik_proxy_signin;
        auth_request_set $auth_cookie $upstream_http_set_cookie;
        add_header Set-Cookie $auth_cookie;
        auth_request_set $authentik_username $upstream_http_x_authentik_username;
        proxy_set_header X-authentik-username $authentik_username;
        proxy_pass http://127.0.0.1:{app};
    }}
    location /outpost.goauthentik.io {{
        proxy_pass http://127.0.0.1:{service}/outpost.goauthentik.io;
        proxy_set_header Host $host;
        proxy_set_header X-Original-URL $scheme://$http_host$request_uri;
        proxy_pass_request_body off;
        proxy_set_header Content-Length "";
    }}
    location @goauthentik_proxy_signin {{
        internal;
        add_header Set-Cookie $auth_cookie;
        return 302 /outpost.goauthentik.io/start?rd=$scheme://$http_host$request_uri;
    }}
}}
"""
USER_FIELDS = ("x-user", "remote-user", "x-authentik-username")


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[int, int]]:
    """The ports of nginx and of our daemon."""
    with Origin() as app, Origin() as service:
        for add in (authelia, authentik, oauth2_proxy):
            add(service)

        def sites(port: int) -> str:
            return SITES.format(port=port, app=app.port, service=service.port)

        # Clients also use authentik's location, so the import notes that it passes their bodies on.
        with beside_nginx(tmp_path_factory.mktemp("logins"), sites, complete=False) as pair:
            yield pair


def _seen(answer: Message) -> dict[str, Any]:
    """What the client and the application receive. nginx writes redirects as whole URLs, and does not escape `rd`."""
    location = urlsplit(answer.field("Location"))
    seen: dict[str, Any] = {
        "status": answer.status,
        "location": (location.path, unquote(location.query)),
        "cookies": [cookie.partition(";")[0] for cookie in answer.all("Set-Cookie")],
    }
    if answer.status == 200:
        fields = {name.lower(): value for name, value in json.loads(answer.body)["fields"]}
        seen["user"] = {name: fields.get(name) for name in USER_FIELDS}
    return seen


@pytest.mark.parametrize("host", ["oauth2", "authelia", "authentik"])
@pytest.mark.parametrize("cookie", [SESSION, "session=none"])
@pytest.mark.parametrize("target", ["/a?b=c&d=e", "/forbidden"])
def test_imported_logins_give_the_same_responses(pair: tuple[int, int], host: str, cookie: str, target: str) -> None:
    answers = []
    for port in pair:
        with Talk(socket.create_connection(("127.0.0.1", port), PATIENCE)) as client:
            forged = "".join(f"{name}: root\r\n" for name in USER_FIELDS)
            client.send(f"GET {target} HTTP/1.1\r\nHost: {host}.test\r\nCookie: {cookie}\r\n{forged}\r\n")
            answers.append(_seen(client.response()))
    original, ours = answers
    if "user" in original:  # nginx passes on the forged fields that the service does not set
        original["user"] = {name: None if value == "root" else value for name, value in original["user"].items()}
    assert ours == original
