"""Random routes, users and responses at a real daemon: no user gets data that belongs to another user.

The backend numbers its responses, and notes for each number whose request it answered. So each body, field and URL that
a client gets leads back to one request.
"""

import base64
import hashlib
import itertools
import re
import ssl
from collections import Counter
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import quote

import pytest

from tests.support.daemons.scripted import Message, Origin, Scene, Talk, ok, request
from tests.support.network.certificates import authority, issued
from tests.support.origins.cached_site import cache_status, not_modified

USERS = ("ann", "bob", "eve")
GUEST = "guest"
MANUAL = (Path(__file__).parents[3] / "docs/how-to/cache.md").read_text()
# The names of tokens are made from the rule that the manual prints, and not from the code.
PARTS = re.findall(r"`(\w+)`", re.findall(r"The name contains one of (.*)", MANUAL)[0])
ENDINGS = re.findall(r"`(\w+)`", re.findall(r"A word of the name ends with one of (.*)", MANUAL)[0])
KNOWN = ("Authorization", "X-Api-Token", "Cart-Token", "X-Auth-Key", "X-Goog-Api-Key", "X_Vault_Token")
CONTROLS = (
    *("max-age=60", "max-age=60, must-revalidate", "max-age=60, proxy-revalidate", "no-cache", "max-age=0"),
    *("max-age=60, stale-while-revalidate=600", "max-age=60, stale-if-error=600", "private, max-age=60", "no-store"),
    *("public, max-age=60", "s-maxage=60", "public, max-age=60, stale-while-revalidate=600"),
)
EXTRAS = ("Age: 60", "Age: 60", "X-Accel-Expires: 60", "CDN-Cache-Control: max-age=60", "Vary: Accept-Language")
PARTIAL = ("Range: bytes=0-", 'If-None-Match: "same"', "Accept-Language: de")


def random_route(rng: Random, number: int) -> dict[str, Any]:
    cache: dict[str, Any] = {
        "key": rng.choice(("{target}", "{path}", "{path}{query.page}", "{path}{header.Cart-Token}"))
    }
    for name, value in (("time", "1m"), ("stale_while_revalidate", "1m"), ("ignore_cookies", ["_ga*"])):
        cache |= {name: value} if rng.random() < 0.5 else {}
    hashed = "{SHA}" + base64.b64encode(hashlib.sha1(b"word", usedforsecurity=False).digest()).decode()
    logins: list[dict[str, Any]] = [
        {"basic_auth": {"users": [f"{user}:{hashed}" for user in USERS]}},
        {"forward_auth": {"pool": "login", "path": "/login"}},
        {"forward_auth": {"pool": "login", "path": "/login", "copy_headers": ["Remote-User"]}},
    ]
    changes = ({}, {}, {"remove": ["Authorization"]}, {"remove": ["Cookie"]}, {"set": {"Authorization": "{cookie.id}"}})
    route = {"name": f"r{number}", "match": {"path_prefix": f"/r{number}"}, "pool": "app", "cache": cache}
    return route | rng.choice([*logins, {}, {}, {}, {}]) | {"headers": {"request": rng.choice(changes)}}


def token_name(rng: Random) -> str:
    made = rng.choice([*(f"X-My{part}s" for part in PARTS), *(f"My{ending}-Two" for ending in ENDINGS)])
    return rng.choice((made, made.upper(), rng.choice(KNOWN)))


@dataclass
class Sent:
    """A response of the backend. `is_personal` means that only `user` may get it."""

    user: str
    is_personal: bool


class Site:
    def __init__(self, seed: int) -> None:
        self.sent: dict[int, Sent] = {}
        self._seed = seed
        self._numbers = itertools.count()

    def __call__(self, talk: Talk, asked: Message) -> bool:
        user, number = asked.field("x-name"), next(self._numbers)
        if asked.target == "/login":
            return bool(talk.send(ok(b"", f"Remote-User: {user}")))
        path, _, query = asked.target.partition("?")
        # Most responses of a page are alike, as in real applications.
        rng = Random(f"{self._seed} {path}")
        rng = rng if Random(f"{self._seed} {number}").random() < 0.7 else Random(f"{self._seed} {path} {number}")
        control, extras = rng.choice(CONTROLS), rng.sample(EXTRAS, rng.randrange(3))
        status = rng.choice(("200 OK",) * 6 + ("301 Moved", "302 Found", "503 Busy"))
        confirms = status == "200 OK" and asked.field("if-none-match")
        control = control if confirms or rng.random() < 0.8 else "no-transform"
        fields = [f"Cache-Control: {control}", 'ETag: "same"', f"X-Number: {number}", *dict.fromkeys(extras)]
        if status[0] == "3" or rng.random() < 0.1:
            name = "Location: " if status[0] == "3" else rng.choice(("Content-Location: ", "Refresh: 0; url="))
            fields.append(name + rng.choice((f"{path}/?{query}", f"/back?to={quote(asked.field('referer'), '')}")))
        has_cookie = rng.random() < 0.05
        fields += [f"Set-Cookie: id={user}"] if has_cookie else []
        has_login = bool(asked.field("x-gate")) or b"-secret" in asked.raw_head
        is_shared = "public" in control or "s-maxage" in control
        self.sent[number] = Sent(user, has_cookie or "private" in control or (has_login and not is_shared))
        whole = not_modified(*fields) if confirms else ok(b"%d" % number, *fields, status=status)
        return bool(talk.send(whole[: whole.index(b"\r\n\r\n") + 4] if asked.method == "HEAD" else whole))


def random_request(rng: Random, route: dict[str, Any], path: str, user: str, token: str) -> tuple[str, bytes]:
    """Return the method and the request. X-Name and X-Gate are notes for `Site`."""
    fields, query = [f"X-Name: {user}"], ["page=1"] if rng.random() < 0.2 else []
    if "basic_auth" in route:
        fields += ["X-Gate: 1", "Authorization: Basic " + base64.b64encode(f"{user}:word".encode()).decode()]
    elif "forward_auth" in route:
        fields += ["X-Gate: 1", f"Cookie: a={user}"]
    elif token == "certificate":
        fields += [] if user == GUEST else ["X-Gate: 1"]
    elif user != GUEST and token.startswith("?"):
        query.append(f"{token[1:]}={user}-secret")
    elif user != GUEST and token:
        fields.append(f"{token}{user}-secret")
    query += [f"from={user}-query"] if rng.random() < 0.3 else []
    fields += [f"Referer: http://b.example/?id={user}-query"] if rng.random() < 0.3 else []
    fields += [rng.choice(PARTIAL)] if rng.random() < 0.3 else []
    method = "HEAD" if rng.random() < 0.1 else "GET"
    return method, request(path + "?" * bool(query) + "&".join(query), *fields, method=method)


def judge(site: Site, user: str, response: Message, seen: Counter[str]) -> None:
    numbers = [int(text) for text in (response.field("x-number"), response.body.decode()) if text.isdigit()]
    others = [site.sent[number] for number in numbers if site.sent[number].user != user]
    assert not any(each.is_personal for each in others), f"{user} got a personal response of another user: {response}"
    queries = set(re.findall(rb"(ann|bob|eve|guest)-(?:query|secret)", response.raw_head))
    assert queries <= {user.encode()}, f"{user} got the query of another user: {response}"
    seen["shared" if others else cache_status(response)] += 1


def connect(scene: Scene, stack: ExitStack, user: str, *, by_tls: bool) -> Talk:
    plain = stack.enter_context(scene.connect("tls" if by_tls else "web"))
    if not by_tls:
        return plain
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if user != GUEST:
        pair = issued(user, ca="client authority", common_name=user)
        context.load_cert_chain(pair.cert_path, pair.key_path)
    return stack.enter_context(Talk(context.wrap_socket(plain.sock)))


@pytest.mark.parametrize(
    ("seed", "workers", "pages"),
    [(0, 1, 60), pytest.param(1, 2, 150, marks=pytest.mark.ci), pytest.param(1, 2, 600, marks=pytest.mark.full)],
)
def test_no_user_gets_the_data_of_another_user(tmp_path: Path, seed: int, workers: int, pages: int) -> None:
    rng, site, seen, pair = Random(seed), Site(seed), Counter[str](), issued("a")
    routes = [random_route(rng, number) for number in range(pages // 5)]
    tls = {
        "certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}],
        "client_ca": str(authority("client authority").cert_path),
        "client_auth": "optional",
    }
    listener = {"bind": "127.0.0.1:0", "timeouts": {"head": "10m"}}
    with Origin() as origin, ExitStack() as stack:
        origin.fallback = site
        file = {
            "workers": workers,
            "listeners": {"web": listener, "tls": listener | {"tls": tls}},
            "routes": routes,
            "pools": {name: {"backends": [f"127.0.0.1:{origin.port}"]} for name in ("app", "login")},
        }
        scene = stack.enter_context(closing(Scene(file, tmp_path)))
        clients = {
            (user, by_tls): connect(scene, stack, user, by_tls=by_tls)
            for user in (*USERS, GUEST)
            for by_tls in (False, True)
        }
        for page in range(pages):
            route, name = rng.choice(routes), token_name(rng)
            token = rng.choice(("", "", f"{name}: ", f"{name}: ", f"Cookie: _ga=1; {name}=", f"?{name}", "certificate"))
            users = USERS if "basic_auth" in route or "forward_auth" in route else (*USERS, GUEST)
            for _ in range(5):
                waiting = []
                for user in rng.sample(users, rng.choice((1, 1, 3))):  # several at once wait for each other
                    method, text = random_request(rng, route, f"/{route['name']}/{page}", user, token)
                    waiting.append((user, method, clients[user, token == "certificate"].send(text)))
                for user, method, client in waiting:
                    judge(site, user, client.response(method), seen)
        assert "Traceback" not in scene.daemon.stderr, scene.daemon.stderr
    print(dict(seen))
    assert seen["shared"]
