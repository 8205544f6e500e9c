"""Random sites of Traefik, from the options that people use."""

import subprocess
from collections.abc import Sequence
from pathlib import Path
from random import Random

from tests.integration.imports.sites import KEY, NEAR, NETWORK, PATHS, USERS_FILE, Asked, Site, Surroundings, requests
from tests.support.real_parts.programs import require_program

FILE = "traefik.yml"
READY = "ready.example"  # a host that answers as soon as Traefik has read its routers
_TESTS = (
    f"ClientIP(`{NETWORK}`)",
    f"!ClientIP(`{NETWORK}`)",
    f"Header(`X-Key`, `{KEY}`)",
    "HeaderRegexp(`User-Agent`, `bad.ot`)",
    "Method(`GET`)",
    "(Method(`GET`) || Method(`POST`))",
    "!Method(`POST`)",
    "PathRegexp(`^/user/[0-9]+$`)",
    r"!PathRegexp(`\.(php|env)$`)",
    "Query(`x`, `1`)",
    "!(PathPrefix(`/private`) || Path(`/login`))",
)
_EVERYWHERE = (
    "{headers: {customResponseHeaders: {X-Site: all}}}",
    "{headers: {customRequestHeaders: {X-Kind: all, X-Real-Ip: ''}}}",
    f"{{ipAllowList: {{sourceRange: ['{NETWORK}', 127.0.2.0/24]}}}}",
    "{compress: {}}",
)
"""Middlewares of the entry point, which apply to all sites."""
_TUNED = "serversTransport: slow, passiveHealthCheck: {maxFailedAttempts: 3, failureWindow: 5s}"
_TRANSPORTS = """  serversTransports:
    slow: {maxIdleConnsPerHost: 7, forwardingTimeouts: {dialTimeout: 5s, responseHeaderTimeout: 90s}}
"""
_PREFLIGHT = (("Origin", "https://other.example"), ("Access-Control-Request-Method", "PUT"))


def start(path: Path) -> subprocess.Popen[bytes]:
    """Start Traefik with this file."""
    with (path.parent / "log").open("wb") as log:
        return subprocess.Popen([require_program("traefik"), f"--configFile={path}"], stdout=log, stderr=log)


def files(sites: Sequence[Site], around: Surroundings) -> dict[str, str]:
    """Return the texts of Traefik's own settings, and of a second file with these sites."""
    routers, middlewares = ("".join(site.parts[at] for site in sites) for at in (0, 1))
    services = "".join(
        f"    app{index}:\n      loadBalancer: {{servers: [{{url: 'http://127.0.0.1:{port}'}}]}}\n"
        for index, port in enumerate(around.ports)
    )
    services += "    both: {weighted: {services: [{name: app0, weight: 3}, {name: app1, weight: 1}]}}\n"
    services += f"    tuned: {{loadBalancer: {{servers: [{{url: 'http://127.0.0.1:{around.ports[0]}'}}], {_TUNED}}}}}\n"
    everywhere = Random(repr(sites[0].requests)).choice((*_EVERYWHERE, *[""] * len(_EVERYWHERE)))
    middlewares += f"    everywhere: {everywhere}\n" if everywhere else ""
    routers += f"    ready: {{rule: 'Host(`{READY}`)', service: app0}}\n"
    text = f"http:\n  routers:\n{routers}  middlewares:\n{middlewares}  services:\n{services}{_TRANSPORTS}"
    settings = f"""
entryPoints:
  web:
    address: '127.0.0.1:{around.port}'
    transport: {{respondingTimeouts: {{readTimeout: 90s, idleTimeout: 30s}}, lifeCycle: {{graceTimeOut: 1s}}}}
    {"http: {middlewares: [everywhere@file]}" if everywhere else ""}
global: {{checkNewVersion: false}}
log: {{level: ERROR}}
providers:
  file: {{filename: {around.folder}/dynamic.yml}}
"""
    return {FILE: settings, "dynamic.yml": text}


def site(rng: Random, number: int, around: Surroundings) -> Site:
    """Return a random site: its routers and its middlewares."""
    name, host = f"s{number}", f"s{number}.example"
    paths = rng.sample(PATHS[1:], rng.randint(1, 3))
    routers, middlewares = [], []
    lengths: set[int] = set()
    for index, path in enumerate(("", *paths)):
        router = f"{name}-{index}"
        own = [f"{router}-{kind}" for kind in range(rng.choice((0, 0, 1, 2)))]
        made = [f"    {each}: {_middleware(rng, path, around)}\n" for each in own]
        if own and rng.random() < 0.2:
            made.append(f"    {router}-all: {{chain: {{middlewares: [{', '.join(own)}]}}}}\n")
            own = [f"{router}-all"]
        rule = _rule(rng, host, path)
        if path and "replacePath:" in "".join(made) and rng.random() < 0.75:  # people replace one path by another one
            rule = f"Host(`{host}`) && Path(`{path}`)"
        more = f", middlewares: [{', '.join(own)}]" if own else ""
        if len(rule) in lengths or rng.random() < 0.1:  # Traefik uses any of two routers with the same priority
            more += f", priority: {1000 * rng.randint(0, 1) + 10 * len(rule) + index}"
        lengths.add(len(rule))
        service = rng.choice(("app0", "app1", "app0", "tuned", "both"))
        routers.append(f'    {router}: {{rule: "{_quoted(rule)}", entryPoints: [web], service: {service}{more}}}\n')
        middlewares += made
    if rng.random() < 0.05:  # the entry point has no TLS, so neither product may serve this router
        routers.append(f'    {name}-tls: {{rule: "Host(`{host}`)", priority: 9000, service: app1, tls: {{}}}}\n')
    preflights = tuple(Asked(path, NEAR, "OPTIONS", _PREFLIGHT) for path in ("/", *paths))
    return Site(host, ("".join(routers), "".join(middlewares)), requests(rng, tuple(paths)) + preflights)


def _quoted(rule: str) -> str:
    return rule.replace("\\", "\\\\")


def _rule(rng: Random, host: str, path: str) -> str:
    pattern = rf"HostRegexp(`^{host.replace('.', '[.]')}$`)"
    parts = [pattern if rng.random() < 0.05 else f"Host(`{host}`)"]
    if path:
        parts.append(
            rng.choice(
                (
                    *[f"PathPrefix(`{path}`)"] * 7,
                    f"Path(`{path}`)",
                    f"(Path(`{path.rstrip('/')}`) || PathPrefix(`{path.rstrip('/')}/`))",
                    f"PathRegexp(`^{path}`)",
                )
            )
        )
    parts += rng.sample(_TESTS, rng.choice((0, 0, 0, 0, 1, 1, 2)))
    return " && ".join(parts)


def _middleware(rng: Random, path: str, around: Surroundings) -> str:
    """Return a random middleware. People use the first ones more often than the others."""
    bare = path.rstrip("/") or "/api"
    usual = (
        f"{{ipAllowList: {{sourceRange: ['{NETWORK}']}}}}",
        f"{{basicAuth: {{users: ['{USERS_FILE.strip()}']}}}}",
        f"{{forwardAuth: {{address: 'http://127.0.0.1:{around.login}/check'}}}}",
        f"{{stripPrefix: {{prefixes: ['{path or '/api'}']}}}}",
        "{headers: {customResponseHeaders: {X-Site: one}, customRequestHeaders: {X-Kind: site}}}",
        "{headers: {frameDeny: true, contentTypeNosniff: true, stsSeconds: 31536000}}",
        "{redirectRegex: {regex: '^http://[^/]+/api/(.*)', replacement: 'https://new.example/${1}'}}",
        "{redirectScheme: {scheme: https, permanent: true}}",
        "{compress: {}}",
    )
    others = (
        f"{{basicAuth: {{usersFile: '{around.folder}/users', removeHeader: true, headerField: X-Kind}}}}",
        "{digestAuth: {users: ['anna:traefik:6efc4a3c3a7b1c2d5e6f708192a3b4c5']}}",
        f"{{stripPrefix: {{prefixes: ['{path or '/api'}', /docs]}}}}",
        f"{{stripPrefixRegex: {{regex: ['^{bare}/']}}}}",
        f"{{replacePathRegex: {{regex: '^{bare}/(.*)', replacement: '/$1'}}}}",
        f"{{replacePathRegex: {{regex: '^{bare}(.*)', replacement: '/docs$1'}}}}",
        r"{replacePathRegex: {regex: '^/(\w+)/(\w+)$', replacement: '/$2/$1'}}",
        r"{replacePathRegex: {regex: '\.jpg$', replacement: '.png'}}",
        r"{redirectRegex: {regex: '^https?://(?:www\.)?(.+)', replacement: 'http://${1}'}}",
        "{replacePath: {path: /about.html}}",
        "{headers: {customResponseHeaders: {Cache-Control: no-store, X-Frame-Options: SAMEORIGIN}}}",
        "{addPrefix: {prefix: /docs}}",
        f"{{redirectRegex: {{regex: '^(https?://[^/]+{bare})$', replacement: '${{1}}/', permanent: true}}}}",
        f"{{rateLimit: {{average: 1, period: 1h, burst: {rng.choice((1, 5))}}}}}",
        "{inFlightReq: {amount: 100}}",
        "{errors: {status: ['500-599'], service: app0, query: '/{status}.html'}}",
        "{buffering: {maxRequestBodyBytes: 1000000}}",
        "{retry: {attempts: 2}}",
        "{headers: {contentSecurityPolicy: upgrade-insecure-requests}}",
        "{headers: {accessControlAllowMethods: [PUT], customResponseHeaders: {X-Site: cors}}}",
        "{headers: {addVaryHeader: true}}",
        '{headers: {customResponseHeaders: {X-Site: \'{{ env "SITE_NAME" | default "unnamed" }}\'}}}',
        f"{{basicAuth: {{usersFile: '{around.folder}/users', users: ['bob:{{SHA}}{'A' * 27}=']}}}}",
    )
    return rng.choice((*usual, *usual, *others))
