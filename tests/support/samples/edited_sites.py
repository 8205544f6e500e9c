"""A site with included files, and seeded edits of it: valid ones, mistakes, and tricks of YAML.

Most routes and pools are alike, so that an excerpt leaves them out. Each rule of the checks that relates parts to each
other has texts here that trigger it.
"""

import re
from collections.abc import Iterator
from copy import deepcopy
from dataclasses import dataclass, field
from random import Random

from tests.support.samples import rare_keys

MAIN, SHARED = "main.yaml", "cluster:site"
SITES = 24

# Upper-case words are replaced: NAME by a new name, and HOST, POOL and ROUTE by some that the site may have.
USUAL_ROUTES = (
    "{name: NAME, match: {hosts: [NAME.test]}, pool: POOL}",
    "match:\n  hosts:\n  - NAME.test\n  path_prefix: /api\npool: POOL",
    "name: NAME\nmatch: {path_prefix: /NAME}\npool: POOL\nheaders:\n  request:\n    set: {X-Site: NAME}",
)
ROUTES = (
    *USUAL_ROUTES,
    "{name: ROUTE, match: {hosts: [NAME.test]}, pool: POOL}",
    "{match: {hosts: [HOST]}, pool: POOL}",
    "{match: {hosts: [HOST], path_prefix: /api}, pool: POOL}",
    "{match: {hosts: [HOST], path_prefix: /api/NAME}, pool: POOL, allow: [10.0.0.0/8]}",
    "{match: {hosts: ['*.test'], path_prefix: /api}, pool: POOL}",
    "{match: {path_regex: '/r1.*'}, pool: POOL}",
    "{match: {hosts: [NAME.example.com]}, pool: POOL}",
    "{match: {hosts: [NAME.shop.test]}, pool: POOL}",
    "{name: NAME, pool: POOL}",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: POOL, enabled: false}",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: POOL, fallback: POOL, timeout: 2s}",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: POOL, timeout: 10s, mirror: POOL}",
    "{name: NAME, match: {hosts: [NAME.test]}, split: {weights: {POOL: 1, POOL: 2}}}",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: POOL, rate_limits: [slow]}",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: POOL, cache: on}",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: POOL, forward_auth: {pool: POOL}}",
    "{name: NAME, match: {hosts: [NAME.test], conditions: [mobile]}, pool: POOL}",
    "{name: NAME, match: {hosts: [NAME.test], not: {conditions: [doubtful]}}, pool: POOL}",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: POOL, deny: [10.0.0.1], access_log: NAME.log}",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: POOL, headers: {request: {set: {X-Tier: '{map.tier}'}}}}",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: POOL, headers: {request: {set: {X-Who: '{claim.sub}'}}}}",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: POOL, jwt: {issuer: 'https://id.example.com', audiences: shop}}",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: POOL, basic_auth: {file: 'cluster:users'}}",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: '${APP}'}",
    "{name: NAME, match: {hosts: ['NAME.${DOMAIN}']}, pool: POOL}",
    "{name: NAME, match: {hosts: [NAME.test]}, respond: {status: 418, body: NAME}}",
    "{name: NAME, match: {hosts: [NAME.test]}, files: {root: /srv/NAME}}",
    "{name: NAME, match: {hosts: [NAME.test]}, redirect: 'https://{host}{path}', timeout: 1s}",
    "name: NAME\nmatch: {hosts: [NAME.test]}\nrespond:\n  body: |+\n    pools:\n    - name: x\n",
    'name: NAME\nmatch: {hosts: [NAME.test]}\nrespond:\n  body: "one\n<<<  - name: two\n<<<pools:\n<<<  three: x"',
    "name: NAME\nmatch: {client: [::1/128], hosts: [NAME.test]}\npool: POOL",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: POOL, timeouts: *limits}",
    "{name: NAME, match: {hosts: [HOST], path_prefix: /r2}, pool: POOL, basic_auth: users}",
    "{name: NAME, match: {path_prefix: /NAME}, pool: POOL, rewrite: {strip_prefix: /NAME}}",
    "{name: NAME, match: {hosts: [NAME.test]}, pol: POOL}",
    "{name: NAME, match: {hosts: [NAME.test]}, pool: nowhere}",
    "{name: NAME, match: {hosts: [NAME.test], pool: POOL}",
)
USUAL_POOLS = (
    "{backends: [10.0.0.1:PORT, 10.0.0.2:80]}",
    "\nbackends:\n- 10.0.0.1:PORT\nhealth_check: /NAME",
    "\n<<: *defaults\nbackends: [NAME.internal:PORT]",
)
POOLS = (
    *USUAL_POOLS,
    "[10.0.0.1:PORT]",
    "\n- 10.0.0.1:PORT",
    "{backends: []}",
    "{backends: [10.0.0.1:5432]}",
    "{backends: ['srv:_http._tcp.NAME.test']}",
    "{backends: ['${BACKEND}']}",
    "{backends: [10.0.0.1:PORT], timeouts: {connect: 20s}}",
    "{backends: [10.0.0.1:PORT], timeouts: &limits {connect: 2s}}",
    "{backends: [10.0.0.1:PORT], protocol: http2}",
    "{backends: [10.0.0.1:PORT], fastcgi: {}}",
    "{backends: [10.0.0.1:PORT], sticky: address}",
    "{backends: [10.0.0.1:PORT, 10.0.0.2:80], sticky: {cookie: session}}",
    "{backends: [10.0.0.1:PORT], tls: {verify: false}}",
    "{backends: [10.0.0.1:PORT], strategy: consistent_hash, hash_by: '{map.tier}'}",
    "{backends: [10.0.0.1:PORT], was: POOL}",
    "{backends: [10.0.0.1:PORT], was: gone}",
    "{backends_from: {prefix: /services/NAME/}}",
    "{backends_from: {prefix: /services/}}",
    "{backends: [10.0.0.1:PORT], host: site.test\u200b}",
    "{backends: [10.0.0.1:99999]}",
    "'open",
    "",
)
LISTENERS = (
    "{web: {bind: 8080}}",
    "{web: {bind: 8080, pool: p0}}",
    "{web: {bind: 8080, error_pages: {418: teapot.html}}, db: {bind: 5432, tcp: p1}}",
    "{web: {bind: 8080}, inner: {bind: 8081, routes: [r0, r3, r6]}}",
    "{web: {bind: 8080, routes: [r0, r2, r3, r5, r6, r8, r9]}, dns: {bind: 53, udp: p1}}",
    "{web: {bind: 80, redirect_to_https: true, routes: [r0]}, tls: {bind: 443, tls: {acme: {agree_to_terms: true}}}}",
)
# Each of these sections has a warning as long as no route or pool uses it.
SECTIONS = (
    "rate_limits: {slow: 10/s}",
    "conditions: {mobile: {headers: {X-Mobile: '1'}}, doubtful: {hosts: [hosts.txt]}}",
    "maps: {tier: {of: '{host}', values: {a.test: gold}, default: plain}}",
    "hosts: {'*.shop.test': {headers: {response: {set: {X-Shop: '1'}}}}}",
    "dns: {servers: [10.0.0.53]}",
    "cache: {size: 64MiB}",
    "workers: 2",
)
RARE_ROUTES = (*rare_keys.ROUTES, *rare_keys.GUARDED_ROUTES)
_ANCHORS = "x-defaults: &defaults {{strategy: {}}}\nx-limits: &limits {{connect: {}s}}\n"
_CLUSTER = "coordination: {etcd: {endpoints: ['http://10.0.0.9:2379'], token_file: token}}\n"


@dataclass
class Part:
    """The routes and pools of one file."""

    indent: str
    routes: list[str] = field(default_factory=list)
    pools: list[tuple[str, str]] = field(default_factory=list)
    head: str = ""
    line_end: str = "\n"

    def text(self) -> str:
        routes = "".join(f"{self.indent}- " + _indented(each, self.indent + "  ") for each in self.routes)
        pools = "".join(f"  {name}: " + _indented(each, "    ") for name, each in self.pools)
        text = self.head + (routes and f"routes:\n{routes}") + (pools and f"pools: # comment\n\n{pools}")
        return text.replace("\n", self.line_end)


def _indented(text: str, indent: str) -> str:
    """A line that begins with <<< stays at the left margin."""
    return text.replace("\n", "\n" + indent).replace(f"\n{indent}<<<", "\n") + "\n"


def _one_of(usual: tuple[str, ...], rare: tuple[str, ...], rng: Random) -> str:
    return rng.choice(usual if rng.random() < 0.7 else rare)


class Site:
    def __init__(self, rng: Random) -> None:
        self._count = SITES
        self.listeners = rng.choice(LISTENERS)
        self.sections = {each for each in SECTIONS if rng.random() < (0.2 if each.startswith("hosts") else 0.8)}
        self.cluster = _CLUSTER
        self.anchors = _ANCHORS.format("round_robin", 1)
        self.environ = {"APP": "p2", "DOMAIN": "test", "BACKEND": "10.0.0.3:80"}
        self.secrets = ["users"]
        self.missing_folder = ""
        self.damage = 0.0  # the place of a stray character in the main file
        self.parts = {MAIN: Part("  "), "a.yaml": Part(""), "b.yaml": Part("  ", line_end="\r\n"), SHARED: Part("")}
        for number in range(SITES):
            file = rng.choice([MAIN, *self.parts])
            route = USUAL_ROUTES[number % 3].replace("POOL", f"p{number % 16}")
            self.parts[file].routes.append(route.replace("NAME", f"r{number}"))
            if number < 16:
                pool = rng.choice(USUAL_POOLS if file == MAIN else USUAL_POOLS[:2])
                self.parts[file].pools.append((f"p{number}", self.filled(pool, rng)))
        self.parts["a.yaml"].pools.append(("php", "{backends: [10.0.0.1:9000], fastcgi: {root: /srv}}"))
        shared = self.parts[SHARED].routes
        shared.append(self.filled(USUAL_ROUTES[0], rng))
        self._order = rng.random() < 0.5

    def files(self) -> dict[str, str]:
        files = {name: part.text() for name, part in self.parts.items()}
        head = self.anchors + self.cluster + "".join(f"{each}\n" for each in sorted(self.sections))
        include = f"include: ['*.yaml', '{SHARED}']\nlisteners: {self.listeners}\n"
        main = head + include + files[MAIN] if self._order else head + files[MAIN] + include
        if self.damage:
            place = int(self.damage * len(main))
            sign = " \n\t:-#'\"[{&*%\r\x07"[int(self.damage * 1e6) % 15]
            main = main[:place] + sign + main[place:]
        return files | {MAIN: main}

    def filled(self, text: str, rng: Random) -> str:
        self._count += 1
        words = {
            "NAME": lambda: f"n{self._count}",
            "PORT": lambda: str(rng.randrange(8000, 8003)),
            "HOST": lambda: f"r{rng.randrange(8)}.test",
            "ROUTE": lambda: f"r{rng.randrange(SITES)}",
            "POOL": lambda: rng.choice([name for part in self.parts.values() for name, _ in part.pools] or ["p0"]),
        }
        return re.sub("|".join(words), lambda found: words[found[0]](), text)

    def toggle_section(self, text: str) -> None:
        others = {each for each in self.sections if each.partition(":")[0] != text.partition(":")[0]}
        self.sections = others if text in self.sections else {*others, text}

    def edit(self, rng: Random) -> None:
        edits = [self._edit_route] * 6 + [self._edit_pool] * 5 + [self._edit_other] * 2
        rng.choice(edits)(rng, rng.choice([self.parts[MAIN], *self.parts.values()]))

    def _edit_route(self, rng: Random, part: Part) -> None:
        routes = part.routes
        kind = rng.choice(["add", "add", "copy", "replace", "remove", "move", "comment"]) if routes else "add"
        place = rng.randrange(len(routes) or 1)
        if kind == "add":
            routes.insert(rng.randint(0, len(routes)), self.filled(_one_of(ROUTES, RARE_ROUTES, rng), rng))
        elif kind == "copy":  # several parts of one shape
            routes += [re.sub(r"\b[nr]\d+", self.filled("NAME", rng), routes[place]) for _ in range(3)]
        elif kind == "replace":
            routes[place] = self.filled(_one_of(ROUTES, RARE_ROUTES, rng), rng)
        elif kind == "remove":
            del routes[place : place + rng.choice([1, 1, 4])]
        elif kind == "move":
            route, target = routes.pop(place), rng.choice(list(self.parts.values())).routes
            target.insert(rng.randint(0, len(target)), route)
        else:
            routes[place] += "\n\n<<<# a comment"

    def _edit_pool(self, rng: Random, part: Part) -> None:
        pools = part.pools
        kind = rng.choice(["add", "site", "replace", "replace", "several", "remove", "move"]) if pools else "add"
        place = rng.randrange(len(pools) or 1)
        text = _one_of(POOLS, rare_keys.POOLS, rng)
        if kind in ("add", "site"):
            name = self.filled(rng.choice(["NAME"] * 8 + ["POOL", "gone", "backends", "caf\u00e9"]), rng)
            pools.insert(place, (name, self.filled(text, rng)))
            if kind == "site":
                part.routes.append(self.filled(USUAL_ROUTES[0].replace("POOL", name), rng))
        elif kind in ("replace", "several"):
            for index in range(place, min(len(pools), place + (1 if kind == "replace" else 4))):
                pools[index] = pools[index][0], self.filled(text, rng)
        elif kind == "remove":
            del pools[place]
        else:
            rng.choice(list(self.parts.values())).pools.append(pools.pop(place))

    def _edit_other(self, rng: Random, part: Part) -> None:
        match rng.randrange(11):
            case 0:
                self.listeners = _one_of(LISTENERS, rare_keys.LISTENERS, rng)
            case 1:
                self.toggle_section(_one_of(SECTIONS, rare_keys.SECTIONS, rng))
            case 2:
                self.anchors = _ANCHORS.format(rng.choice(["random", "least_connections"]), rng.choice([1, 20]))
            case 3:
                self.environ |= rng.choice([{"APP": "p3"}, {"DOMAIN": "shop.test"}, {"BACKEND": "10.0.0.4:80"}])
            case 4:
                self.secrets = [] if self.secrets else ["users"]
            case 5:
                part.head += rng.choice(["# a comment\n", "\n", "# caf\u00e9\n"])
            case 6:
                route = self.filled(USUAL_ROUTES[1], rng)
                self.parts[self.filled("NAME.yaml", rng)] = Part(rng.choice(["", "    "]), [route])
            case 7:
                self.missing_folder = rng.choice(["", *re.findall(r"/srv/\w+", "".join(self.files().values()))])
            case 8:
                self.cluster = rng.choice([_CLUSTER, *rare_keys.CLUSTERS])
            case _:
                self.damage = rng.random()


def with_each_text(site: Site, rng: Random) -> Iterator[Site]:
    """Yield copies of `site`, each with one of the texts that edits choose from."""

    def copies(*texts: str) -> Iterator[tuple[Site, str]]:
        return ((copy := deepcopy(site), copy.filled(text, rng)) for text in texts)

    for copy, text in copies(*ROUTES, *RARE_ROUTES):
        copy.parts[MAIN].routes.insert(0, text)
        yield copy
    for copy, text in copies(*POOLS, *rare_keys.POOLS):
        copy.parts[MAIN].pools.append(("added", text))
        copy.parts[MAIN].routes.append(copy.filled(USUAL_ROUTES[0].replace("POOL", "added"), rng))
        yield copy
    for copy, text in copies(*LISTENERS, *rare_keys.LISTENERS):
        copy.listeners = text
        yield copy
    for copy, text in copies(*SECTIONS, *rare_keys.SECTIONS):
        copy.toggle_section(text)
        yield copy
    for copy, text in copies(*rare_keys.CLUSTERS):
        copy.cluster = text
        yield copy
