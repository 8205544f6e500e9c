"""Random sites of Caddy, from the directives that people use."""

import os
import subprocess
from collections.abc import Sequence
from pathlib import Path
from random import Random

from tests.integration.imports.sites import KEY, NETWORK, PATHS, Site, Surroundings, requests
from tests.support.real_parts.programs import require_program

FILE = "Caddyfile"
_HASH = "$2b$04$HbXOuIty678ouSUwlB72GeHr5WUmRYQe7F91Ld0.JmXc812J4dFBq"  # of "secret"
_POLICY = "Content-Security-Policy"  # the backends send this field, too
_TESTS = (
    f"not remote_ip {NETWORK}",
    f"remote_ip {NETWORK}",
    f"not client_ip {NETWORK} 10.0.0.0/8",
    f"not header X-Key {KEY}",
    "header !X-Key",
    "header_regexp agent User-Agent ^bad",
    "method POST",
    "method GET",
    "not method GET",
    "not method GET HEAD POST",
    "header User-Agent *badbot*",
    "path *.php *.jpg",
    "path /private/* /admin*",
    "path_regexp ^/user/\\d+$",
    "path_regexp static \\.(jpg|php)$",
    "query x=*",
    "query x=1",
    "not path /api* /static/*",
    "protocol http",
    "vars {http.request.method} POST DELETE",
    "expression {method} == 'POST'",
    f"expression `path('/api/*') && !remote_ip('{NETWORK}')`",
)
_SNIPPETS = (
    "(fields) {\n    header X-Site one\n    encode zstd gzip\n}\n",
    "(private) {\n    {args[1]} not remote_ip {args[0]}\n    respond {args[1]} 403\n}\n",
    "(app) {\n    handle {args[0]} {\n        reverse_proxy {args[1]} {\n            {block}\n        }\n    }\n}\n",
)


def start(path: Path) -> subprocess.Popen[bytes]:
    """Start Caddy with this file."""
    command = [str(require_program("caddy")), "run", "--config", str(path), "--adapter", "caddyfile"]
    environ = {**os.environ, "XDG_DATA_HOME": str(path.parent), "XDG_CONFIG_HOME": str(path.parent)}
    with (path.parent / "log").open("wb") as log:
        return subprocess.Popen(command, env=environ, stderr=log)


def files(sites: Sequence[Site], around: Surroundings) -> dict[str, str]:
    """Return the text of a file with these sites."""
    options = "{\n    admin off\n    auto_https off\n    default_bind 127.0.0.1\n    grace_period 5s\n}\n"
    return {FILE: "".join((options, *_SNIPPETS, *(site.parts[0] for site in sites)))}


def site(rng: Random, number: int, around: Surroundings) -> Site:
    """Return a random site."""
    return _Site(rng, number, around).made()


class _Site:
    def __init__(self, rng: Random, number: int, around: Surroundings) -> None:
        self.rng = rng
        self.host = f"s{number}.example"
        self.around = around
        self.matchers = 0

    def made(self) -> Site:
        """Return the whole site: its block, and the snippets that the block imports."""
        rng = self.rng
        lines = ["bind 127.0.0.1"] * (rng.random() < 0.5) + [f"root * {self.around.folder}/pages"]
        paths = tuple(rng.sample(PATHS, rng.randint(1, 3)))
        for _ in range(rng.choice((0, 0, 1, 2))):
            lines += self._guard(rng.choice((*paths, "")))
        lines += self._settings() + ["log"] * (rng.random() < 0.1)
        if rng.random() < 0.15:
            lines += self._errors()
        for path in paths:
            lines += self._part(path)
        rest = self._content()  # without it, Caddy answers other requests with an empty 200
        lines += rest if len(rest) == 1 and rng.random() < 0.5 else ["handle {", *rest, "}"]
        text = "".join(f"    {line}\n" for line in lines)
        block = f"http://{self.host}:{self.around.port} {{\n{text}}}\n"
        snippets = [each for each in _SNIPPETS if f"import {each[1:].partition(')')[0]}" in text]
        return Site(self.host, (block, *snippets), requests(rng, paths))

    def _part(self, path: str) -> list[str]:
        rng = self.rng
        if rng.random() < 0.15:
            return self._single(path)
        kind = rng.choice(("handle", "handle", "handle_path", "route"))
        inner = self._content()
        if rng.random() < 0.3:
            inner = [*self._guard(""), *inner]
        if rng.random() < 0.2:
            inner = [*self._settings(), *inner]
        if kind == "handle" and rng.random() < 0.2:
            tests, name = [f"path {path}*", rng.choice(_TESTS)], self._name()
            return [f"{name} {{", *tests[: rng.randint(1, 2)], "}", f"handle {name} {{", *inner, "}"]
        return [f"{kind} {path}* {{", *inner, "}"]

    def _single(self, path: str) -> list[str]:
        """Return one line for a path, as short files have it."""
        port = self.rng.choice(self.around.ports)
        return self.rng.choice(
            (
                [f"reverse_proxy {path}* 127.0.0.1:{port}"],
                [f"redir {path} /docs/ 301"],
                [f"redir {path}* https://new.example{{uri}}"],
                [f"respond {path} 404"],
                [f"rewrite {path} /about.html"],
                [f"import app {path}* 127.0.0.1:{port} {{", "header_up X-Kind site", "}"],
                [f"file_server {path}*"],
            )
        )

    def _name(self) -> str:
        self.matchers += 1
        return f"@m{self.matchers}"

    def _guard(self, path: str) -> list[str]:
        """Return lines that keep clients out of a path. If `path` is empty, they apply to all requests."""
        rng = self.rng
        where = f"{path}* " if path else ""
        if rng.random() < 0.3:
            return [f"basic_auth {where}{{", f"anna {_HASH}", "}"]
        if rng.random() < 0.2:
            return [f"forward_auth {where}127.0.0.1:{self.around.login} {{", "uri /check", "}"]
        if not path and rng.random() < 0.1:
            return [f"import private {NETWORK} {self._name()}"]
        name = self._name()
        first, second = rng.sample(_TESTS, 2)
        tests = [first, *([f"path {path}*"] if path else [])]
        if rng.random() < 0.1 and first.partition(" ")[0] != second.partition(" ")[0]:  # one pattern in each matcher
            tests = ["not {", *tests, second, "}"]
        answer = rng.choice((f"respond {name} 403", f"respond {name} 404", f"error {name} 403", f"abort {name}"))
        if rng.random() < 0.2:
            answer = f"redir {name} /login"
        if len(tests) == 1:
            return [f"{name} {tests[0]}", answer]
        return [f"{name} {{", *tests, "}", answer]

    def _settings(self) -> list[str]:
        usual = (
            ["header X-Site one"],
            ["header X-Frame-Options DENY"],
            ["header {", "X-Site two", "-Server", "?Cache-Control no-store", "}"],
            ["header /static/* Cache-Control max-age=3600"],
            ["request_header X-Kind site"],
            ["encode gzip"],
            ["import fields"],
            [f"header {self.rng.choice(('', '', '?', '+', '>'))}{_POLICY} upgrade-insecure-requests"],
        )
        rare = (
            ["header +X-Site more"],
            ["header {", f"{_POLICY}: block-all-mixed-content", "?X-Frame-Options SAMEORIGIN", "}"],
            ["header {", f"{_POLICY} block-all-mixed-content", "defer", "}"],
            [f"header -{_POLICY}"],
            ["log_skip /static/*"],
            ["request_header -X-Key"],
            ["request_header X-Kind {method}"],
            ["request_body {", "max_size 10MB", "}"],
            ["vars kind site"],
            ["map {path} {kind} {", "/api api", "default other", "}", "request_header X-Kind {kind}"],
        )
        chosen = self.rng.sample(usual, self.rng.randint(0, 2)) + [self.rng.choice(rare)] * (self.rng.random() < 0.2)
        return [line for lines in chosen for line in lines]

    def _errors(self) -> list[str]:
        """Return lines that replace the text of errors."""
        return self.rng.choice(
            (
                ["handle_errors {", "rewrite * /about.html", "file_server", "}"],
                ["handle_errors 404 {", "rewrite * /about.html", "file_server", "}"],
                ["handle_errors {", 'respond "{err.status_code} {err.status_text}"', "}"],
            )
        )

    def _content(self) -> list[str]:
        rng = self.rng
        port, other = rng.sample(self.around.ports, 2)
        proxy = f"reverse_proxy 127.0.0.1:{port}"
        name = self._name()
        php = [f"root * {self.around.folder}/html", f"php_fastcgi unix/{self.around.php}", "file_server"]
        rare = (
            [f"{proxy} 127.0.0.1:{other} {{", "lb_policy least_conn", "header_down X-Site proxied", "}"],
            [f"{proxy} {{", f"to 127.0.0.1:{other}", "lb_policy ip_hash", "health_uri /", "}"],
            [f"{proxy} {{", "@gone status 404", "handle_response @gone {", "respond 404", "}", "}"],
            [f"{proxy} {{", "header_up Host {upstream_hostport}", "header_up -X-Key", "}"],
            [f"{proxy} {{", f"header_down {rng.choice(('', '+'))}{_POLICY} base-uri", "}"],
            [f"{proxy} {{", "lb_retries 2", "max_fails 3", "fail_duration 30s", "request_buffers 4KiB", "}"],
            [f"{proxy} {{", "health_uri /", "health_headers {", "X-Kind check", "}", "health_interval 30s", "}"],
            [f"{proxy} {{", "transport http {", "keepalive 30s", "max_conns_per_host 20", "dial_timeout 5s", "}", "}"],
            ["uri strip_prefix /api", proxy],
            ["uri strip_suffix .php", proxy],
            ["uri replace /docs/ /help/", proxy],
            ["rewrite * /v2{uri}", proxy],
            ["rewrite /docs/* /about.html", proxy],
            ["rewrite /docs/new/* /docs/page.html", "rewrite /docs/* /about.html", proxy],
            [r"uri path_regexp \.jpg$ .png", proxy],
            [rf"{name} path_regexp f ([a-z]+)\.(jpg|php)$", f"rewrite {name} /{{re.f.2}}/{{re.f.1}}", proxy],
            [f"{name} path_regexp f /([a-z]+)/", f"redir {name} /to/{{re.f.1}}", proxy],
            ["try_files {path} {path}.html", "file_server"],
            ["try_files {path} {path}/ =404", "file_server"],
            ["file_server browse"],
            ["file_server {", "hide *.jpg page.html", "index about.html index.html", "}"],
            ["templates", "file_server"],
            ["error 404"],
            php,
            php,
        )
        usual = (
            [proxy],
            [f"{proxy} {{", "header_up X-Real-IP {remote_host}", "}"],
            ["file_server"],
            ["try_files {path} /index.html", "file_server"],
            ["respond 403"],
            ['respond "fixed" 200'],
            ["redir https://new.example{uri} permanent"],
        )
        return rng.choice(rare if rng.random() < 0.4 else usual)
