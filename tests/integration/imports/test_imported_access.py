"""If nginx refuses a request, the balancer also refuses it after an import of the configuration.

The sites are random. They have locations with and without patterns, some of them nested or named, with logins, lists of
networks, and jumps to other locations. Both products get the same requests.
"""

import socket
from pathlib import Path
from random import Random

import pytest

from tests.support.daemons.scripted import PATIENCE, Origin, Talk
from tests.support.real_parts.beside_nginx import beside_nginx
from tests.support.running.tiers import scaled

pytestmark = pytest.mark.real_part("nginx")

SITES = 12
FILES = ("index.html", "x.txt", "a/index.html", "a/page.html", "a/b/index.html", "a/b/c.jpg", "b/index.html", "b/d.jpg")
PATHS = ("/", "/a", "/a/", "/a/b", "/b", "/none", "/a/none.html", *(f"/{name}" for name in FILES), "/b/?q=1")
PREFIXES = ("/", "/a", "/a/", "/a/b", "/b", "/b/")
PATTERNS = (r"\.jpg$", "^/a/", r"\.(jpg|html)$", "/b", "^/a", r"x\.txt$")
LOGIN = "auth_basic A; auth_basic_user_file {folder}/passwords;"
GUARDS = (
    *("deny all;", "allow 127.0.0.1; deny all;", LOGIN, "auth_basic off;", "allow all;", "internal;", "", "", ""),
    *(f"satisfy any; allow 127.0.0.1; deny all; {LOGIN}", f"satisfy any; deny all; {LOGIN}"),
    *("limit_except GET {{ deny all; }}", "if ($arg_q = 1) {{ return 403; }}"),
)
ANSWERS = ("proxy_pass {app};", "", "return 200 open;", "return 403;")
CONTENTS = (
    *ANSWERS,
    *(
        "try_files $uri $uri/ @n;",
        "try_files $uri @n;",
        "try_files $uri /a/page.html;",
        "try_files $uri $uri.html =404;",
    ),
    *("rewrite ^/a/(.*)$ /b/$1 last;", "rewrite ^ /a/page.html last;", "error_page 404 = @n;"),
    *("if (!-f $request_filename) {{ proxy_pass {app}; }}", "error_page 418 = @n; if ($arg_q) {{ return 418; }}"),
)


def _locations(random: Random, outer: str = "") -> str:
    made: dict[str, str] = {}
    for _ in range(random.randint(1, 2 if outer else 4)):
        prefix = random.choice(PREFIXES)
        head = random.choice((prefix, prefix, f"^~ {prefix}", f"~ {random.choice(PATTERNS)}", "= /index.html"))
        is_prefix = head.endswith(prefix) and "~ " not in head.replace("^~ ", "")
        if outer and (head.startswith("=") or (is_prefix and (prefix == outer or not prefix.startswith(outer)))):
            continue
        nested = _locations(random, prefix) if is_prefix and not outer and random.random() < 0.25 else ""
        content = f"{random.choice(GUARDS)} {random.choice(CONTENTS)} {nested}"
        made.setdefault(head.removeprefix("^~ "), f"location {head} {{{{ {content} }}}}")
    return "\n".join(made.values())


def _site(random: Random, number: int) -> str:
    guard = random.choice(GUARDS[:2]) if random.random() < 0.2 else ""
    named = f"location @n {{{{ {random.choice(GUARDS)} {random.choice(ANSWERS)} }}}}"
    names = f"listen 127.0.0.1:{{port}}; server_name s{number}.test; root {{folder}}/files;"
    return f"server {{{{ {names} {guard}\n{_locations(random)}\n{named} }}}}"


def _status(port: int, host: str, method: str, path: str) -> int:
    with Talk(socket.create_connection(("127.0.0.1", port), PATIENCE)) as client:
        client.send(f"{method} {path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 0\r\n\r\n")
        return client.response().status


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, scaled(4)))])
def test_an_import_does_not_open_protected_parts(tmp_path: Path, seed: int) -> None:
    random = Random(seed)
    (tmp_path / "passwords").write_text("user:{PLAIN}secret\n")
    for name in FILES:
        (tmp_path / "files" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "files" / name).write_text(name)
    sites = [_site(random, number) for number in range(SITES)]
    opened = []
    with Origin() as app:
        values = {"folder": str(tmp_path), "app": f"http://127.0.0.1:{app.port}"}
        with beside_nginx(tmp_path, lambda port: "\n".join(sites).format(port=port, **values), complete=False) as ports:
            for number, site in enumerate(sites):
                for method, path in [(method, path) for path in PATHS for method in ("GET", "POST")]:
                    before, after = (_status(port, f"s{number}.test", method, path) for port in ports)
                    if before in (401, 403, 404) and after == 200:
                        opened.append(f"{method} {path}: {before} of nginx became {after}\n{site}")
    assert opened == []
