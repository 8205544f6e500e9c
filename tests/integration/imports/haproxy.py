"""Random sites of HAProxy, from the directives that people use."""

import subprocess
from collections.abc import Sequence
from pathlib import Path
from random import Random

from tests.integration.imports.sites import KEY, NEAR, NETWORK, PATHS, Asked, Site, Surroundings, requests
from tests.support.real_parts.programs import require_program

FILE = "haproxy.cfg"
_TESTS = (
    f"!{{ src {NETWORK} }}",
    f"{{ src {NETWORK} }}",
    "{ src -f FOLDER/networks }",
    f"!{{ req.hdr(X-Key) {KEY} }}",
    "{ hdr(X-Key) -m found }",
    "{ hdr_cnt(X-Key) eq 0 }",
    "{ method POST }",
    "{ method GET }",
    "METH_GET",
    "!{ method GET HEAD POST }",
    "{ hdr_sub(User-Agent) -i badbot }",
    "{ hdr_reg(User-Agent) -i ^bad.ot }",
    "{ path_end .php .jpg }",
    "{ path_sub -i private }",
    "{ path_dir static docs }",
    "{ path -i /login /about }",
    "{ path -m beg -i /admin }",
    "{ path,lower -m beg /docs }",
    "{ path_reg ^/user/[0-9]+$ }",
    "{ url_beg /api/ }",
    "{ url_param(x) -m found }",
    "{ urlp(x) 1 }",
    "{ query -m sub x=1 }",
    "{ ssl_fc }",
)
"""Criteria of rules. FOLDER is replaced by the folder with the files."""
_EVERYWHERE = (
    "http-response set-header X-Frame-Options SAMEORIGIN",
    "http-after-response set-header X-Frame-Options SAMEORIGIN",
    "option forwardfor header X-Real-IP",
    "option httplog",
    "http-request set-header X-Kind front",
    "http-request set-log-level silent if { path_beg /static/ }",
    (
        "stick-table type ip size 1k store conn_cur,conn_rate(10s)\n    tcp-request connection track-sc1 src\n"
        "    tcp-request connection reject if { sc1_conn_cur gt 50 } || { sc1_conn_rate gt 5000 }"
    ),
)
"""Lines of the frontend for all sites."""
_BODY_MAX = 10
_PAGE = "HTTP/1.0 403 Forbidden\r\nContent-Type: text/html\r\n\r\n<p>No</p>\n"


def start(path: Path) -> subprocess.Popen[bytes]:
    """Start HAProxy with this file."""
    with (path.parent / "log").open("wb") as log:
        return subprocess.Popen([require_program("haproxy"), "-db", "-f", str(path)], stdout=log, stderr=log)


def files(sites: Sequence[Site], around: Surroundings) -> dict[str, str]:
    """Return the text of a file with these sites, and the texts of the files that it names."""
    everywhere = Random(repr(sites[0].requests)).choice(_EVERYWHERE)
    text = f"""
defaults usual
    mode http
    timeout connect 5s
    timeout client 30s
    timeout server 30s
    errorfile 403 {around.folder}/403.http

defaults private
    mode http
    timeout connect 5s
    timeout client 30s
    timeout server 30s
    option forwardfor except 127.0.0.1 header X-Real-IP
    http-request deny if !{{ src {NETWORK} }}

userlist staff
    group admins users anna
    user anna insecure-password secret
    user bob insecure-password other

frontend web from usual
    bind 127.0.0.1:{around.port}
    {everywhere}
{"".join(site.parts[0] for site in sites)}
    use_backend %[req.hdr(host),lower,map({around.folder}/sites.map)]

{"".join(site.parts[1] for site in sites)}
"""
    names = [site.host.partition(".")[0] for site in sites if "use_backend" not in site.parts[0]]
    return {
        FILE: text,
        "403.http": _PAGE,
        "networks": f"# office\n{NETWORK}\n",
        "sites.map": "".join(f"{name}.example {name}-rest\n" for name in names),
    }


def site(rng: Random, number: int, around: Surroundings) -> Site:
    """Return a random site: lines for the frontend, and backends of its own."""
    name, host = f"s{number}", f"s{number}.example"
    paths = rng.sample(PATHS, rng.randint(1, 3))
    front = [f"acl {name} hdr(host) -i {host}"]
    for index in range(rng.choice((0, 0, 1, 2))):
        front += _scoped(rng, paths, name, f"{name}-{index}")
    chosen = [] if rng.random() < 0.15 else paths  # for the others, a file maps the host to their only backend
    backends = [_backend(rng, f"{name}-rest", "/", around)]
    for index, path in enumerate(chosen):
        more = f" {rng.choice(_TESTS)}" if rng.random() < 0.2 else ""
        also = f" or {name} {{ path -i {path} }}" if more else ""
        front.append(f"use_backend {name}-{index} if {name} {{ path_beg {path} }}{more}{also}")
        backends.append(_backend(rng, f"{name}-{index}", path, around))
    front += [f"use_backend {name}-rest if {name}"] if chosen else []
    parts = ("".join(f"    {line}\n" for line in front), "\n".join(backends) + "\n")
    asked = requests(rng, tuple(paths))
    if "413" in "".join(parts):
        asked += tuple(Asked(path, NEAR, "POST", body="b" * (_BODY_MAX + more)) for path in paths for more in (0, 1))
    return Site(host, tuple(part.replace("FOLDER", str(around.folder)) for part in parts), asked)


def _scoped(rng: Random, paths: Sequence[str], site: str, name: str) -> list[str]:
    """Return a rule of the frontend for one site. Some have a named condition with two alternatives."""
    if rng.random() < 0.15:
        return [f"{_body_limit(rng)} {site}"]
    if rng.random() < 0.6:
        return [f"{_rule(rng, paths)} {site}"]
    tests = [test.strip("{ }") for test in rng.sample(_TESTS, 2) if test[0] == "{"]
    sign = "!" if rng.random() < 0.3 else ""
    return [
        *(f"acl {name} {test}" for test in tests or ["path_beg /private"]),
        f"{_answer(rng)} if {site} {sign}{name}",
    ]


def _rule(rng: Random, paths: Sequence[str]) -> str:
    """Return a rule that ends some requests. Further conditions can follow."""
    condition = " ".join([rng.choice(_TESTS), *([f"{{ path_beg {rng.choice(paths)} }}"] if rng.random() < 0.5 else [])])
    return f"{_answer(rng)} if {condition}"


def _body_limit(rng: Random) -> str:
    size = rng.choice(("req.hdr_val(content-length)", "req.body_size"))
    return f"http-request deny deny_status 413 if {{ {size} {rng.choice((f'gt {_BODY_MAX}', f'ge {_BODY_MAX + 1}'))} }}"


def _answer(rng: Random) -> str:
    return rng.choice(
        (
            *["http-request deny"] * 4,
            "http-request deny deny_status 404",
            "http-request reject",
            "http-request allow",
            "http-request redirect location /login",
            "http-request redirect code 301 prefix https://new.example",
            "http-request redirect location https://new.example%[path] code 302",
            "http-request redirect scheme https code 301",
            "http-request redirect prefix https://www.%[hdr(host)]",
            r"http-request redirect location https://%[req.hdr(host),regsub(^s,www.s)]%[path] code 301",
            'http-request return status 200 content-type text/plain string "fixed"',
            "http-request return status 404",
        )
    )


def _backend(rng: Random, name: str, path: str, around: Surroundings) -> str:
    lines = []
    if rng.random() < 0.3:
        lines.append(_rule(rng, (path, "/api", "/private/")))
    if rng.random() < 0.25:
        outside = f" !{{ src {NETWORK} }}" if rng.random() < 0.3 else ""
        login = rng.choice(("http_auth(staff)", "http_auth_group(staff) admins"))
        lines.append(f"http-request auth realm Staff if !{{ {login} }}{outside}")
    if rng.random() < 0.2:
        lines.append(f"http-request deny unless {rng.choice(_TESTS).removeprefix('!')}")
    if rng.random() < 0.1:
        lines += [
            "stick-table type ip size 100k expire 1h store http_req_rate(1h)",
            "http-request track-sc0 src",
            f"http-request deny deny_status 429 if {{ sc_http_req_rate(0) gt {rng.choice((3, 50))} }}",
        ]
    if rng.random() < 0.1:
        lines.append(_body_limit(rng))
    bare = path.rstrip("/")
    settings = (
        "http-request set-header X-Kind site",
        f"http-request set-header X-Kind some if {rng.choice(_TESTS)}",
        "http-request set-header X-Real-IP %[src]",
        "http-request del-header X-Key",
        "http-response set-header X-Site one",
        "http-response set-header X-Frame-Options DENY",
        "http-response add-header Cache-Control no-store",
        "http-after-response set-header X-Site all",
        "http-response set-header X-Site good if { status 200 }",
        "http-response add-header X-Site more",
        "http-response set-header X-Site usual unless { res.hdr(X-Site) -m found }",
        f"http-request set-log-level silent if {rng.choice(_TESTS)}",
        "http-request del-header X-Forwarded-Proto\n    http-request set-header X-Forwarded-Proto http",
        "retries 2",
        "retry-on conn-failure 503",
        "timeout server 45s",
        "option forwardfor",
        "option forwardfor header X-Real-IP",
        "option forwardfor except 127.0.0.1 header X-Real-IP if-none",
        "balance roundrobin",
        "balance source",
        "http-request set-path /docs%[path]",
        *(
            (rf"http-request replace-path {bare}/(.*) /\1", rf"http-request replace-path ^{bare}(/.*)?$ /new\1")
            * bool(bare)
        ),
    )
    lines += rng.sample(settings, rng.randint(0, 2))
    lines += _servers(rng, around)
    start = f"backend {name}{' from private' if rng.random() < 0.1 else ' from usual'}\n"
    return start + "".join(f"    {line}\n" for line in lines)


def _servers(rng: Random, around: Surroundings) -> list[str]:
    """Return the servers of a backend. `wrong` answers differently, and must get no requests."""
    right, other = (f"127.0.0.1:{port}" for port in rng.sample(around.ports, 2))
    wrong, off = f"127.0.0.1:{around.login}", f"server main {right} disabled"
    return rng.choice(
        (
            *[[f"server one {right}"]] * 4,
            ["cookie SERVER insert indirect", f"server one {right} cookie one"],
            [f"server-template one 2 {right} maxconn 20 weight 3"],
            [off, f"server near {right} backup", f"server far {wrong} backup"],
            [off, "option allbackups", f"server near {right} backup", f"server far {other} backup"],
            ["balance first", f"server one {right}", f"server two {wrong}"],
        )
    )
