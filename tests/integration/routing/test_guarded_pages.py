"""Nothing guarded is served without its guard, for random guards and random spellings of paths, hosts and fields.

Real backends are the oracle: only guarded pages have the text SECRET. No code of the balancer reads a path for it.
"""

import re
import socket
from collections.abc import Iterator, Mapping
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse
from itertools import product
from pathlib import Path
from random import Random
from typing import Any, NamedTuple
from urllib.parse import quote, unquote_to_bytes

import pytest
import yaml

from balancer.migration.importing import import_file
from tests.support.daemons.daemon import Daemon
from tests.support.real_parts.page_servers import page_servers
from tests.support.real_parts.php_fpm import PhpFpm
from tests.support.running.tiers import scaled

pytestmark = pytest.mark.ci

PAGES = ("/users/@admin", "/v1/jobs:purge", "/odata/$batch", "/a+b/c=d,e", "/café/my notes", "/admin/page")
FILES = ("/tools/index.php", "/uploads/new/index.php", "/reports/index.html", "/notes.html", "/cron.php")
BACKENDS = ("nginx", "flask", "node")
USER = "alice:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="
ALICE = {"Authorization": "Basic YWxpY2U6cGFzc3dvcmQ=", "Cookie": "user=alice", "X-Forwarded-For": "10.0.0.1"}
GUARDS: dict[str, dict[str, Any]] = {
    "network": {"allow": "10.0.0.0/8"},
    "password": {"basic_auth": {"users": [USER]}},
    "service": {
        "forward_auth": {"pool": "nginx", "path": "/login/admins", "headers": {"remove": ["X-Forwarded-Host"]}}
    },
    "function": {"python": "rules.py:only_alice"},
    "token": {"jwt": {"issuer": "https://id.test", "audiences": "site", "keys_file": "keys.json"}},
    "refusal": {"respond": {"status": 403}},
}
CLOSED_TO_ALICE = ("token", "refusal")
RULES = """
from balancer.functions import Reply

def only_alice(request):
    if request.headers.get("Cookie") != "user=alice":
        return Reply(403)

def only_admins(request):
    if "admins" not in request.headers.get("Remote-Groups", ""):
        return Reply(403)

def only_public(request):
    if not request.path.startswith("/public/"):
        return Reply(403)

def no_dumps(request):
    if request.path.endswith(".sql"):
        return Reply(403)

def no_posts(request):
    if request.method == "POST":
        return Reply(403)

def only_one(request):
    if request.path != "/public/a":
        return Reply(403)

def not_private(request):
    if request.path.startswith(("/admin/", "/users/@admin")) or request.host.startswith("admin."):
        return Reply(403)
"""
ORIGINAL = r"""
set_real_ip_from 127.0.0.1;
real_ip_header X-Forwarded-For;
server {
  listen 127.0.0.1:8080; server_name php.test; root ROOT; index index.php;
  location / { try_files $uri $uri/ =404; }
  location ~ ^/tools/.*\.php$ { auth_basic Tools; auth_basic_user_file FOLDER/users; FASTCGI }
  location ~* /uploads/.*\.php$ { deny all; }
  location ~ \.php$ { FASTCGI }
}
server {
  listen 127.0.0.1:8080; server_name symfony.test; root ROOT; index index.php;
  location / { try_files $uri $uri/ /index.php$is_args$args; }
  location ~ ^/index\.php(/|$) { FASTCGI internal; }
  location ~ \.php$ { return 404; }
}
server { listen 127.0.0.1:8080; server_name shop.test; PROXY }
server { listen 127.0.0.1:8080; server_name admin.shop.test; allow 10.0.0.0/8; deny all; PROXY }
"""


class Site(NamedTuple):
    daemon: Daemon

    def ask(self, host: str, target: str, fields: Mapping[str, str] = {}, body: bytes | None = None) -> str:
        with closing(HTTPConnection(*self.daemon.address("web"), timeout=60)) as connection:
            connection.request("GET" if body is None else "POST", target, body, {"Host": f"{host}.test", **fields})
            return connection.getresponse().read().decode()

    def ask_sloppily(self, host: str, target: str, method: bytes = b"GET") -> str:
        """Send raw UTF-8, a backslash for some slashes, two spaces and bare LFs."""
        rng = Random(target)
        raw = re.sub(rb"%[89A-Fa-f].|%5C", lambda escape: unquote_to_bytes(escape[0]), target.encode())
        raw = re.sub(rb"(?<=.)/|%2F", lambda slash: rng.choice((slash[0], slash[0], b"\\")), raw)
        with socket.create_connection(self.daemon.address("web"), 60) as link, HTTPResponse(link) as response:
            link.sendall(b"%b  %b HTTP/1.1\nHost: %b.test\n\n" % (method, raw, host.encode()))
            response.begin()
            return response.read().decode()

    def leaks(self, host: str, targets: list[str]) -> list[str]:
        answers = {target: self.ask(host, target) + self.ask_sloppily(host, target) for target in targets}
        return [f"{host} {target}" for target, answer in answers.items() if "SECRET" in answer]


def _usual(path: str) -> str:
    return quote(path, safe="/@:$+=,")


def _spelling(rng: Random, path: str) -> str:
    escaped = rng.sample(sorted(set(path)), rng.randrange(3))
    form = rng.choice(("%{:02X}", "%{:02x}"))
    text = "".join("".join(map(form.format, char.encode())) if char in escaped else _usual(char) for char in path[1:])
    starts = ("//", "/./", "//public/", "/public/../", "/public/..%2F", "/public/%2e%2e/", "/public/..;/", "/x//../")
    starts += ("/%5C", "/%5Cpublic/", "/public/..%5C", "/index.php/..%2F", "/index.php%2F..%2F")
    ends = ("/", ";x", "%3Bx", "/.", "/x/..", "/x", "%2Fx", "?a=b", "/../../public/page", "%5C", "%C2%A0", "%85")
    return rng.choice(("/", rng.choice(starts))) + text + rng.choice(("", "", rng.choice(ends)))


def _spellings(rng: Random, paths: tuple[str, ...], count: int) -> list[str]:
    return [*map(quote, paths), *(_spelling(rng, rng.choice(paths)) for _ in range(scaled(count)))]


def _condition(rng: Random, path: str) -> dict[str, str]:
    if path.startswith("/admin/"):  # Flask serves all that is below it
        return {"path_prefix": "/admin"}
    written = rng.choice((path, quote(path)))
    exact = [{"path": written}, {"path_regex": f"^{re.escape(written)}$"}] if path in FILES else []
    return rng.choice([{"path_prefix": written}, {"path_regex": f"{re.escape(written)}.*"}, *exact])


def _routes(root: Path) -> Iterator[dict[str, Any]]:
    rng = Random(1)
    files = {"root": str(root), "index": ["index.php", "index.html"], "php": "php", "default_extension": ".html"}
    actions: dict[str, dict[str, Any]] = {name: {"pool": name} for name in (*BACKENDS, "php")}
    actions["files"] = {"files": {**files, "fallback_file": "/index.php"}}
    for (kind, guard), (name, action) in product(GUARDS.items(), actions.items()):
        host = f"{kind}.{name}.test"
        guarded = guard if kind == "refusal" else guard | action
        paths = [_condition(rng, path) for path in (PAGES if name in BACKENDS else FILES)]
        yield {"match": {"hosts": host, "any": paths}, **guarded}
        yield {"match": {"hosts": host}, **action}
        yield {"match": {"hosts": f"admin.{host}"}, **guarded}
    login = {"pool": "nginx", "path": "/login/groups", "copy_headers": ["Remote-Groups"]}
    for name in BACKENDS:
        yield {"match": {"hosts": f"folder.{name}.test"}, "python": "rules.py:only_public", "pool": name}
        yield {"match": {"hosts": f"list.{name}.test"}, "python": "rules.py:not_private", "pool": name}
    yield {"match": {"hosts": "dumps.test"}, "python": "rules.py:no_dumps", "pool": "nginx"}
    yield {"match": {"hosts": "posts.test"}, "python": "rules.py:no_posts", "pool": "php"}
    yield {"match": {"hosts": "one.test"}, "python": "rules.py:only_one", "pool": "nginx"}
    for name, action in actions.items():
        named = {"methods": ["GET", "POST"], "any": [{"path_prefix": path} for path in ("/admin", *FILES)]}
        yield {"match": {"hosts": f"methods.{name}.test", **named}, **GUARDS["password"], **action}
        yield {"match": {"hosts": f"methods.{name}.test"}, **action}
    yield {"match": {"hosts": "groups.test"}, "forward_auth": login, "python": "rules.py:only_admins", "pool": "flask"}


@pytest.fixture(scope="module")
def php(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PhpFpm]:
    with PhpFpm(tmp_path_factory.mktemp("php")) as running:
        for path in (*PAGES, *FILES, "/index.php", "/public/page", "/public/@a/b"):
            file = running.root / path[1:]
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text("SECRET" if path in (*PAGES, *FILES) else "public")
        running.script("/tools/index.php", 'echo "SECRET ", $_SERVER["REQUEST_URI"], file_get_contents("php://input");')
        running.script("/rest.php", 'echo "rest ", $_SERVER["PATH_INFO"];')
        for name, text in {"a;b.sql": "SECRET", "a;b=c.sql": "SECRET", "a;jsessionid=1": "public"}.items():
            (running.root / "public" / name).write_text(text)
        (running.root / "a.php.txt").write_text("a file")
        yield running


@pytest.fixture(scope="module")
def servers(php: PhpFpm) -> Iterator[dict[str, str]]:
    with page_servers(php.folder, php.root) as addresses:
        yield addresses


@pytest.fixture(scope="module")
def site(php: PhpFpm, servers: dict[str, str]) -> Iterator[Site]:
    (php.folder / "rules.py").write_text(RULES)
    (php.folder / "keys.json").write_text('{"keys": [{"kty": "oct", "alg": "HS256", "k": "' + "x" * 64 + '"}]}')
    pools: dict[str, Any] = {name: {"backends": [address]} for name, address in servers.items()}
    pools["php"] = {"backends": [php.address], "fastcgi": {"root": str(php.root)}}
    routes = [{"name": f"r{number}", **route} for number, route in enumerate(_routes(php.root))]
    for route in routes:
        if "python" in route:
            route["python"] = {"function": route["python"], "timeout": "30s"}
    listener = {"bind": "127.0.0.1:0", "trusted_proxies": "127.0.0.1", "trusted_for": ["address", "scheme", "host"]}
    with Daemon({"listeners": {"web": listener}, "routes": routes, "pools": pools}, php.folder) as daemon:
        yield Site(daemon)


@pytest.fixture(scope="module")
def imported(php: PhpFpm, servers: dict[str, str], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    folder = tmp_path_factory.mktemp("imported")
    (folder / "users").write_text(USER)
    parts = {
        "ROOT": str(php.root),
        "FOLDER": str(folder),
        "FASTCGI": f"fastcgi_param SCRIPT_FILENAME $document_root$fastcgi_script_name; fastcgi_pass {php.address};",
        "PROXY": f"location / {{ proxy_pass http://{servers['flask']}; proxy_set_header X-Forwarded-Host $host; }}",
    }
    (folder / "nginx.conf").write_text(re.sub("|".join(parts), lambda name: parts[name[0]], ORIGINAL))
    config = yaml.load(import_file(str(folder / "nginx.conf"), "", {}).text, Loader=yaml.BaseLoader)
    [listener] = config["listeners"].values()
    config["listeners"] = {"web": {**listener, "bind": "127.0.0.1:0"}}
    with Daemon(config, folder) as daemon:
        yield Site(daemon)


def test_no_spelling_of_a_path_passes_its_guard(site: Site) -> None:
    rng = Random(2)
    for kind, name in product(GUARDS, BACKENDS):
        host = f"{kind}.{name}"
        assert not site.leaks(host, [*map(_usual, PAGES), *_spellings(rng, PAGES, 40)])
        assert site.ask(host, "/public/%40a%2Fb") == "public"
        for page in () if kind in CLOSED_TO_ALICE else PAGES:
            assert site.ask(host, _usual(page), ALICE) == "SECRET", (host, page)
            assert site.ask(host, quote(page), ALICE) == "SECRET", (host, page)


def test_no_other_way_to_a_file_passes_its_guard(site: Site) -> None:
    rng = Random(3)
    ways = {"files": ("/tools/", "/uploads/new/", "/reports/", "/notes", "/cron.php/x"), "php": ("/cron.php/x",)}
    for kind, name in product(GUARDS, ways):
        host = f"{kind}.{name}"
        for path in () if kind in CLOSED_TO_ALICE else ways[name]:  # first, so that the files are in the cache
            assert "SECRET" in site.ask(host, path, ALICE), (host, path)
        assert not site.leaks(host, _spellings(rng, (*ways[name], *FILES), 40))
        assert site.ask(host, "/") == site.ask(host, "/news/7") == "public"


@pytest.mark.parametrize("kind", ["network", "password", "service", "function"])
def test_a_guarded_script_gets_the_target_and_the_body_of_its_client(site: Site, kind: str) -> None:
    for size in (5, 300_000):
        assert site.ask(f"{kind}.files", "/tools/?a", ALICE, b"x" * size) == "SECRET /tools/?a" + "x" * size


@pytest.mark.parametrize("rule", ["folder", "list"])
def test_no_spelling_of_a_path_passes_a_function_that_tests_it(site: Site, rule: str) -> None:
    rng = Random(4)
    for name in BACKENDS:
        assert not site.leaks(f"{rule}.{name}", _spellings(rng, ("/users/@admin", "/admin/page"), 80))
        assert site.ask(f"{rule}.{name}", "/public/%40a%2Fb") == "public"


def test_a_semicolon_hides_no_ending_from_a_function(site: Site) -> None:
    assert not site.leaks("dumps", ["/public/a;b.sql", "/public/a;b=c.sql", "/public%2Fa;b.sq%6C", "/public/a%3Bb.sql"])
    assert site.ask("dumps", "/public/a;jsessionid=1") == site.ask("one", "/public/a;jsessionid=1") == "public"


def test_no_new_method_passes_a_guard_for_others(site: Site) -> None:
    targets = ("/admin/page", "/cron.php", "/cron.php%2Fx", "/tools/")
    for name, method in product((*BACKENDS, "php", "files"), (b"FOO", b"get", b"GET_")):
        for target in targets[:1] if name in BACKENDS else targets:
            assert "SECRET" not in site.ask_sloppily(f"methods.{name}", target, method), (name, target, method)
    assert site.ask_sloppily("posts", "/", b"FOO") != site.ask("posts", "/") == "public"
    assert site.ask_sloppily("methods.php", "/caf%C3%A9", b"FOO") == "public"


@pytest.mark.parametrize("host", ["network.files", "network.php"])
def test_an_escaped_slash_may_follow_a_script(site: Site, host: str) -> None:
    for _ in range(2):  # the second round finds the results in the cache
        assert site.ask(host, "/rest.php/page/Help%2FStart") == "rest /page/Help/Start"
        assert site.ask(host, "/rest.php%2Fpage") == "rest /page"
        assert site.ask(host, "/missing.php/a%2Fb") == site.ask(host, "/missing.php/a/b")
        assert site.ask(host, "/%2Fa.php.txt") == "public"


def test_no_spelling_of_a_field_makes_a_function_believe_a_client(site: Site) -> None:
    rng = Random(5)
    for _ in range(scaled(20)):
        name = "".join(rng.choice((char, char.upper())) for char in f"remote{rng.choice('--_.')}groups")
        fields = {name: "admins", **rng.choice(({}, {"Connection": name}))}
        assert site.ask("groups", "/admin/page", fields) != "SECRET", fields
    assert site.ask("groups", "/admin/page", ALICE) == "SECRET"


def _reports(rng: Random, host: str) -> Iterator[dict[str, str]]:
    for _ in range(scaled(10)):
        name = rng.choice((host, host.upper(), f"%61{host[1:]}")) + rng.choice(("", ".", ":80"))
        field = rng.choice(("X-Forwarded-Host", "x-forwarded-host", "X_Forwarded_Host"))
        yield rng.choice(({field: name}, {field: f"a.test, {name}"}, {"Forwarded": f'host="{name}"'}))


def test_no_reported_host_passes_its_guard(site: Site) -> None:
    rng = Random(6)
    for kind, name in product((*GUARDS, "list"), BACKENDS):
        host = f"{kind}.{name}"
        for fields in _reports(rng, f"admin.{host}.test"):
            assert site.ask(host, "/public/page", fields) != "SECRET", (host, fields)
        assert site.ask(host, "/public/page", {"X-Forwarded-Host": "www.example"}) == "public"
        if kind not in (*CLOSED_TO_ALICE, "list"):
            assert site.ask(host, "/public/page", {"X-Forwarded-Host": f"admin.{host}.test", **ALICE}) == "SECRET"


def test_an_imported_guard_of_scripts_covers_their_folders(imported: Site) -> None:
    for host in ("php", "symfony"):
        assert not imported.leaks(host, _spellings(Random(7), ("/tools/", "/uploads/new/"), 40))
        assert imported.ask(host, "/") == "public"
    assert imported.ask("php", "/tools/", ALICE) == "SECRET /tools/"
    assert imported.ask("symfony", "/news/7") == "public"
    assert imported.ask("symfony", "/index.php") != "public"


def test_an_imported_proxy_reports_no_host(imported: Site) -> None:
    for fields in _reports(Random(8), "admin.shop.test"):
        assert imported.ask("shop", "/public/page", fields) == "public", fields
    assert imported.ask("admin.shop", "/public/page", ALICE) == "SECRET"
