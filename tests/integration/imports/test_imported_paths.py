"""Usual ways to change a path or to redirect, served by nginx or HAProxy and by the import of the same file."""

from functools import partial

import pytest

from tests.integration.imports.campaign import is_guarded_case, run_given
from tests.integration.imports.sites import NEAR, Asked, Site, Surroundings

TARGETS = (
    *("/", "/?a=1", "/api", "/api/", "/api/x", "/api/x/y/?a=b%26c&d", "/api/v2/x.html", "/api/a%20b", "/API/x"),
    *("/v2/x", "/en/x", "/u/7", "/u/7/posts?tab=2", "/logo.jpg", "/about.html", "/x/admin/y"),
)
REWRITES = (
    r"^/u/(\d+)/(.*) /$2/of/$1",
    r"^/u/(\d+) /profile?id=$1",
    r"^/u/(\d+) /profile?id=$1?",
    r"^/u/(?<id>\d+)$ /users/$id",
    r"^/en/(.*) /find?q=$1",
    r"^/api/(.*) /old-$1",
    r"^/api/(.*) /$1?",
    r"^(/api|/v2)/(.*) /$2",
    r"^/(en/)?(.*) /$2",
    r"^/api/(v2/)?(.*) /$2",
    r"^/api(/|$)(.*) /$2",
    r"^/api/(.+)$ /$1",
    r"^/(.*)/$ /$1",
    r"(?i)^/api/(.*) /$1",
    r"^(.*)\.html$ $1",
    r"^/$ /start.html",
    r"^ /fixed",
)
NGINX = (
    *(f"location ~ ^/ {{ rewrite {each} break; proxy_pass http://APP; }}" for each in REWRITES),
    "location /api/ { proxy_pass http://APP/v2; }",
    "location = / { proxy_pass http://APP/start.html; }",
    "location /api/ { set $to APP; proxy_pass http://$to/; }",
    "location /api/ { set $to http://APP; proxy_pass $to/status; }",
    "location /api/ { set $to APP; proxy_pass http://$to/v2$request_uri; }",
    "location /api/ { set $to APP; rewrite ^/api/(.*) /$1 break; proxy_pass http://$to; }",
    "location /en/ { set $to APP; rewrite ^/en/(.*) /$1 break; proxy_pass http://$to$uri$is_args$args; }",
    "location /en/ { rewrite ^/en/(.*) /$1 break; proxy_pass http://APP$request_uri; }",
    "location /en/ { set $to APP; rewrite ^/en/(.*) /$1 break; proxy_pass http://$to/; }",
    "location ~ ^/u/(.*)$ { set $to APP; proxy_pass http://$to/$1$is_args$args; }",
    "location ~ ^/(u|en)/(.*)$ { proxy_pass http://APP/$2/$1; }",
    r"location ~ ^/u/(\d+) { proxy_pass http://APP/$1$is_args$args; }",
    "location /api/ { rewrite ^/api/(.*) /v2/$1; proxy_pass http://APP; }",
    "location /api/ { rewrite ^/api/(.*) /v2/$1; break; proxy_pass http://APP; } location /v2/ { return 204; }",
    "location = /api { root PAGES; try_files /about.html =404; }",
    "location /api/ { root PAGES; try_files $uri /about.html =404; }",
    "location /api/ { alias PAGES/; try_files $uri $uri/ /api/index.html; }",
    "location /en/ { rewrite ^/en/(.*) /$1 break; proxy_pass http://APP/v2$uri$is_args$args; }",
    "location = /about.html { return 200 text; }",
    "location /logo.jpg { alias PAGES/photo.jpg; }",
    r"location ~ ([a-z]+)\.html$ { return 302 /pages/$1; }",
    r"location ~ ^.*/([a-z]+)/([a-z]+) { proxy_pass http://APP/$2/$1; }",
    r"rewrite ([a-z]+)\.html$ /pages/$1 redirect;",
    "rewrite ^/(.*)$ https://other.example/old-$1 redirect;",
    "return 302 https://www.$http_host$request_uri;",
    "return 301 https://$host$request_uri;",
    "return 301 https://other.example:8443$request_uri;",
    r"rewrite ^/u/(\d+) /users/$1 permanent;",
    "rewrite ^/u/(.*)$ https://other.example/$1? redirect;",
)
HAPROXY = (
    r"replace-path ^/u/([0-9]+)/(.*) /\2/of/\1",
    r"replace-path /api(/)?(.*) /\2",
    r"replace-path ^(/api|/v2)/(.*) /\2",
    r"replace-path ^/(en/)?(.*) /\2",
    r"replace-path ^/api/(.*) /old-\1",
    r"replace-path ^/api/(.+) /\1",
    r"replace-path ^/api/(.*\.html) /\1",
    r"replace-path (.*) /v2\1",
    r"replace-path ^/api /fixed",
    r"replace-uri ^/api/(.*) /\1",
    "set-path /fixed if { path_beg /api }",
    "set-path /v2%[path]",
    "set-path %[path]/ if { path /api }",
    "set-path %[path,regsub(^/api/,/)]",
    "set-path %[path,regsub(^/api/?,/)]",
    "set-path %[path,regsub(^/api/,/,i)]",
    "set-path %[path,regsub(.html$,.php)]",
    "redirect prefix https://www.%[hdr(host)]",
    "redirect scheme https code 301",
    "redirect prefix https://other.example code 302 drop-query",
    "redirect prefix / code 301 drop-query append-slash if { path_beg /u }",
    "deny if { path_dir /admin/ }",
    "set-var(txn.p) path\n http-request set-path /a%[path]\n http-request deny if { var(txn.p) -m beg /api }",
)


def _file(product: str, around: Surroundings) -> tuple[str, list[Site]]:
    bind, folder = f"127.0.0.1:{around.port}", around.folder
    if product == "nginx":
        rest = "location / { proxy_pass http://APP; }"
        parts = [
            f"server {{ listen {bind}; server_name s{at}.example; {each} {rest} }}\n" for at, each in enumerate(NGINX)
        ]
        start = f"user root; daemon off; pid {folder}/pid; error_log {folder}/log; events {{ }}\n"
        start += f"http {{ access_log off; client_body_temp_path {folder}; proxy_temp_path {folder};\n"
    else:
        parts = [f"backend s{at}\n http-request {each}\n server a APP\n" for at, each in enumerate(HAPROXY)]
        start = f"defaults\n mode http\nfrontend web\n bind {bind}\n"
        start += "".join(f" use_backend s{at} if {{ hdr_beg(host) s{at}. }}\n" for at in range(len(parts)))
    parts = [each.replace("APP", f"127.0.0.1:{around.ports[0]}").replace("PAGES", f"{folder}/pages") for each in parts]
    # The judge tells 301 from 308 only for other methods than GET.
    requests = (*(Asked(target, NEAR) for target in TARGETS), Asked("/u/7", NEAR, "POST"))
    sites = [Site(f"s{at}.example", (each,), requests) for at, each in enumerate(parts)]
    sites += [Site(f"{site.host}:8080", site.parts, requests) for site in sites if "//www." in site.parts[0]]
    return start + "".join(parts) + "}" * (product == "nginx"), sites


@pytest.mark.ci
@pytest.mark.parametrize("product", ["nginx", "haproxy"])
def test_backends_and_clients_get_the_same_paths(product: str) -> None:
    found = [
        f"{verdict.site.parts[0]} {verdict.notes} {each.asked.target}: {each.original} became {each.ours}"
        for verdict in run_given(product, partial(_file, product))
        for each in verdict.differences
        if not ("deny" in verdict.site.parts[0] and is_guarded_case(each))
    ]
    assert not found, "\n".join(found)
