"""Login services that answer like Authelia, Authentik and oauth2-proxy: the same statuses, fields and bodies.

Each function names the page that documents the exchange. A client is logged in if it has the cookie `session=alice`.
"""

from urllib.parse import parse_qsl, quote, urlencode, urlsplit

from tests.support.daemons.scripted import Message, Origin, Talk, ok

SESSION = "session=alice"


def _logged_in(request: Message) -> bool:
    return SESSION in request.field("Cookie").split("; ")


def _text(status: str, text: str, *fields: str) -> bytes:
    """What Go's http.Error sends."""
    return ok(
        f"{text}\n".encode(),
        "Content-Type: text/plain; charset=utf-8",
        "X-Content-Type-Options: nosniff",
        *fields,
        status=status,
    )


def authelia(origin: Origin) -> None:
    """https://www.authelia.com/reference/guides/proxy-authorization/ describes both endpoints."""

    def answer(talk: Talk, request: Message, url: str, method: str, refused: str) -> bool:
        parts = urlsplit(url)
        if parts.scheme != "https" or not parts.netloc or not method.isalpha():
            talk.send(_text("400 Bad Request", "400 Bad Request"))
        elif request.field("Authorization"):
            talk.send(ok(b"401 Unauthorized", 'WWW-Authenticate: Basic realm="Authorization Required"', status=refused))
        elif parts.path.startswith("/forbidden"):
            talk.send(ok(b"403 Forbidden", "Content-Type: text/plain; charset=utf-8", status="403 Forbidden"))
        elif _logged_in(request):
            names = "Remote-User: alice", "Remote-Groups: admins,dev", "Remote-Name: Alice", "Remote-Email: a@b.example"
            talk.send(ok(b"200 OK", "Content-Type: text/plain; charset=utf-8", *names))
        else:
            to = "https://auth.example.com/?" + urlencode({"rd": url, "rm": method})
            body = f'<a href="{to.replace("&", "&amp;")}">{refused}</a>'.encode()
            talk.send(ok(body, "Content-Type: text/html; charset=utf-8", f"Location: {to}", status=refused))
        return True

    def forward_auth(talk: Talk, request: Message) -> bool:
        parts = [request.field(f"X-Forwarded-{name}") for name in ("Proto", "Host", "URI")]
        method = request.field("X-Forwarded-Method")
        is_page = "text/html" in request.field("Accept") and not request.field("X-Requested-With")
        redirect = "302 Found" if method in ("GET", "HEAD", "OPTIONS") else "303 See Other"
        refused = redirect if is_page and not request.field("Authorization") else "401 Unauthorized"
        return answer(talk, request, f"{parts[0]}://{parts[1]}{parts[2]}", method, refused)

    def auth_request(talk: Talk, request: Message) -> bool:
        url, method = request.field("X-Original-URL"), request.field("X-Original-Method")
        return answer(talk, request, url, method, "401 Unauthorized")

    origin.on("/api/authz/forward-auth", forward_auth)
    origin.on("/api/authz/auth-request", auth_request)


def authentik(origin: Origin) -> None:
    """https://docs.goauthentik.io/add-secure-apps/providers/proxy/ describes the fields, and the pages `server_caddy`,
    `server_traefik` and `server_nginx` below it the endpoints.
    """

    def identity(request: Message) -> bytes:
        return ok(
            b"",
            "X-authentik-username: alice",
            "X-authentik-groups: admins|dev",
            "X-authentik-entitlements: ",
            "X-authentik-email: a@b.example",
            "X-authentik-name: Alice",
            "X-authentik-uid: 900347b8",
            "X-authentik-meta-app: shop",
            f"User-Agent: {request.field('User-Agent')}",
        )

    def redirecting(talk: Talk, request: Message) -> bool:
        host = request.field("X-Forwarded-Host")
        if not (request.field("X-Forwarded-Proto") and host and request.field("X-Forwarded-Uri")):
            talk.send(_text("500 Internal Server Error", "configuration error"))
        elif _logged_in(request):
            talk.send(identity(request))
        else:
            back = f"https://{host}/outpost.goauthentik.io/callback?X-authentik-auth-callback=true"
            to = f"https://authentik.company/application/o/authorize/?redirect_uri={quote(back, safe='')}&state=x"
            cookie = "Set-Cookie: authentik_proxy_1=state; Path=/; HttpOnly; SameSite=Lax"
            talk.send(ok(b"", "Content-Type: text/html; charset=utf-8", f"Location: {to}", cookie, status="302 Found"))
        return True

    def nginx(talk: Talk, request: Message) -> bool:
        # X-Original-URI counts first, if there is one.
        if request.field("X-Original-URI") or not request.field("X-Original-URL"):
            talk.send(_text("500 Internal Server Error", "configuration error"))
        elif _logged_in(request):
            talk.send(identity(request))
        else:
            cookie = "Set-Cookie: authentik_proxy_1=state; Path=/; HttpOnly; SameSite=Lax"
            talk.send(_text("401 Unauthorized", "unauthorized request", cookie))
        return True

    origin.on("/outpost.goauthentik.io/auth/caddy", redirecting)
    origin.on("/outpost.goauthentik.io/auth/traefik", redirecting)
    origin.on("/outpost.goauthentik.io/auth/nginx", nginx)


def oauth2_proxy(origin: Origin) -> None:
    """https://oauth2-proxy.github.io/oauth2-proxy/configuration/integrations/nginx describes the endpoint. The options
    `--reverse-proxy`, `--set-xauthrequest` and `--cookie-refresh` are set: a session is renewed when `?refresh=1` is
    requested. Large cookies are split into several ones.
    """

    def auth(talk: Talk, request: Message) -> bool:
        if not request.field("X-Real-IP") or not request.field("X-Forwarded-Uri"):
            talk.send(_text("500 Internal Server Error", "Internal Server Error"))
        elif not _logged_in(request):
            talk.send(_text("401 Unauthorized", "Unauthorized"))
        else:
            query = dict(parse_qsl(urlsplit(request.field("X-Forwarded-Uri")).query))
            renewed = [f"Set-Cookie: _oauth2_proxy_{part}=new; Path=/; HttpOnly; Secure" for part in (0, 1)]
            fields = "Gap-Auth: a@b.example", "X-Auth-Request-User: alice", "X-Auth-Request-Email: a@b.example"
            talk.send(ok(b"", *fields, *(renewed if "refresh" in query else ()), status="202 Accepted"))
        return True

    origin.on("/oauth2/auth", auth)
