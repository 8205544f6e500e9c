"""Hosts with the usual guards, and the URLs of real applications that come close to them.

Unlike the other routes of a site, these overlap. So the readings of one path can have different routes.
"""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any

HOSTS = tuple(f"app{number}.example" for number in range(6))
USERS = "a:{SHA}6dcfXufJLW3J6S/9rRe4vUlBj5g=\n"
AUTHORIZATION = "Basic YTpi"

_FIXED_ANSWERS: Sequence[Mapping[str, Any]] = (
    {"match": {"path_regex": r".*/\..*"}, "respond": {"status": 403}},
    {"match": {"path": "/health"}, "respond": {"status": 200, "body": "ok"}},
    {"match": {"path": "/"}, "redirect": {"to": "/login"}},
)
_PLACES = (
    *({"path_prefix": prefix} for prefix in ("/admin", "/login", "/@acme/", "/dav/a@b.test/", "/wiki/Special:*")),
    {"path_regex": "/api/v4/projects/[^/]+/packages.*"},
    {"path_regex": "^/api/exchanges/[^/]+/[^/]+/publish$"},
    {"path_regex": r"^/iiif/[^/]+/info\.json$"},
)
_PUBLIC = ["/api", "/auth", "/bucket", "/dav", "/debian", "/iiif", "/job", "/static", "/unsafe", "/wiki"]
_GUARDS: Sequence[Mapping[str, Any]] = (
    {"basic_auth": "users"},
    {"allow": ["127.0.1.0/24"]},
    {"rate_limits": "wide"},
    {"basic_auth": "users", "rate_limits": "wide"},
    {"pool": "named"},  # another route without any guard
)
_TARGETS = (
    *("/", "/health", "/login", "/admin/users", "/.env", "/api/health", "/auth/login", "/api/admin/users"),
    "/debian/./Packages",  # apt with a flat repository
    "/static/css/../fonts/a.woff2",  # a crawler that joins URLs as text
    "/@acme%2flib",  # npm
    "/@acme/lib/-/lib-1.0.0.tgz",
    "/@types%2fnode",
    "/dav/a%40b.test/My%20Notes.txt",  # WebDAV
    "/wiki/Special%3ASearch?search=a%2Fb",  # MediaWiki
    "/api/v4/projects/group%2Fname/packages",  # GitLab
    "/api/v4/projects/7/repository/files/src%2Fmain%2Epy/raw",
    "/api/exchanges/%2F/amq.default/publish",  # RabbitMQ
    "/iiif/ark:%2F12025%2F654/info.json",
    "/job/site/job/feature%252Fa/api/json",  # Jenkins
    "/login;jsessionid=1A2B",  # servlets without cookies
    "/bucket//photos/a+b.jpg",  # a key of S3 that begins with a slash
    "/unsafe/300x200/https://images.example/a.jpg",  # Thumbor
)


def application_routes(draw: Random) -> list[dict[str, Any]]:
    """The routes of all `HOSTS`. They need the file `users` beside the configuration."""
    routes = []
    for host in HOSTS:
        guarded = [{"match": place, "pool": "usual", **draw.choice(_GUARDS)} for place in _PLACES]
        rules = [rule for rule in (*_FIXED_ANSWERS, *guarded) if draw.random() < 0.7]
        if host == HOSTS[-1]:  # this site lists what is public
            rules.append({"match": {"path_prefix": _PUBLIC}, "pool": "usual"})
            rules.append({"match": {}, "respond": {"status": 404}})
        else:
            rules.append({"match": {}, "pool": "usual"})
        for number, rule in enumerate(rules):
            name = f"{host.partition('.')[0]}-{number}"
            routes.append({**rule, "name": name, "match": {"hosts": [host], **rule["match"]}})
    return routes


def application_target(draw: Random) -> str:
    """Some clients have a base URL that ends with a slash, and add another one."""
    return draw.choice(("", "", "/")) + draw.choice(_TARGETS)
