"""A site as people run it: `with usual_site() as site: ...`. Many faults and costs do not show with one bare route.

One worker serves 20 hosts over TLS, in all three versions of HTTP. It has patterns, a rewrite, edited header fields,
files, the cache, compression, a rate limit, an access log, and a pool with health checks. The backends are one nginx.
Limits and timeouts keep their defaults, except for the time of a handshake.
"""

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from pwd import getpwnam
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

import uvloop

from tests.support.daemons.daemon import READY_SECONDS, Daemon, wait_until
from tests.support.daemons.http3_site import listener
from tests.support.daemons.installation import SOURCES as PACKAGE
from tests.support.daemons.scripted import read_access_log
from tests.support.network.certificates import issued
from tests.support.network.ports import free_ports, is_listening
from tests.support.real_parts.programs import require_program

HOSTS = (*(f"site{number}.test" for number in range(1, 20)), "shop.test")
SHOP = HOSTS[-1]  # the browser of the tests can resolve this name
SOURCES = ("files", "cache", "pool")
"""Each published file is at /files/NAME, /cache/NAME and /pool/NAME of each host."""
PAGE = json.dumps([{"id": 7919 * number, "name": f"item {number}", "stock": True} for number in range(160)]).encode()
"""The backends' response for all other paths."""

USER = "nobody"
ENVIRON = {"PYTHONPATH": os.pathsep.join([str(PACKAGE.parent), str(Path(uvloop.__file__).parents[1])])}
# Without `sndbuf`, thousands of paused responses would use up the kernel's memory for TCP.
_NGINX = """daemon off; master_process off; pid nginx.pid; events {{ worker_connections 16000; }}
http {{
    access_log off; sendfile on; open_file_cache max=1000; send_timeout 10m;
    client_body_temp_path body; proxy_temp_path proxy;
    fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
    types {{ image/jpeg jpg; text/html html; application/json json; }}
    server {{
        listen 127.0.0.1:{0} backlog=4096 sndbuf=64k;
        listen 127.0.0.1:{1} backlog=4096 sndbuf=64k;
        root public;
        add_header X-Powered-By nginx;
        location /cache/ {{ alias public/files/; expires 1h; }}
        location /pool/ {{ alias public/files/; }}
        location = /order {{ return 200 ordered; }}
        location / {{ try_files /page.json =404; }}
    }}
}}
"""


@dataclass(frozen=True)
class UsualSite:
    """The running site. Its listener is `web`, and its pool is `app`."""

    daemon: Daemon

    @property
    def port(self) -> int:
        return self.daemon.address("web")[1]

    def publish(self, name: str, content: bytes) -> None:
        _write_public(self.daemon.folder / "public" / "files" / name, content)

    def publish_photos(self, album: str, sizes: Sequence[int]) -> dict[str, bytes]:
        """Publish files that all differ. Returns their contents by name."""
        rng = Random(album)
        photos = {f"{album}-{number}.jpg": rng.randbytes(size) for number, size in enumerate(sizes)}
        for name, content in photos.items():
            self.publish(name, content)
        return photos

    def log(self) -> list[dict[str, Any]]:
        return read_access_log(self.daemon.folder / "access.log")


@contextmanager
def usual_site(
    edit: Callable[[dict[str, Any]], object] | None = None,
    *,
    installed: Path | None = None,
    launcher: Sequence[str] = (),
) -> Iterator[UsualSite]:
    """Run the site. `edit` may change its configuration first.

    If root calls this, the daemon runs as `nobody`, provided that this user can read the package and run a Python.
    `installed` is the program of an installation, which then runs in place of this package, as the caller.
    """
    with TemporaryDirectory(prefix="balancer-site-") as name:  # pytest's folders are closed to other users
        folder = Path(name)
        with running_backends(folder) as ports:
            settings = configuration(folder, ports)
            python = None if installed else unprivileged_python()
            if python is not None:
                settings["user"] = USER
            if edit is not None:
                edit(settings)
            program = (str(installed),) if installed else (python or sys.executable, "-m", "balancer")
            environ = {"PYTHONPATH": ""} if installed else environ_for(python)
            with Daemon(settings, folder, program=program, environ=environ, launcher=launcher) as daemon:
                yield UsualSite(daemon)


def configuration(folder: Path, ports: Sequence[int]) -> dict[str, Any]:
    pair = issued(*HOSTS)
    security_fields = {
        "Strict-Transport-Security": "max-age=31536000",
        "X-Frame-Options": "DENY",
        "X-Content-Type-Options": "nosniff",
    }
    web = listener(
        tls={"certificates": [{"cert": str(pair.cert_path), "key": str(pair.key_path)}]},
        compress="on",
        rate_limits="each_client",
        deny=["192.0.2.0/24"],
        headers={
            "request": {"set": {"X-Real-IP": "{client}"}},
            "response": {"set": security_fields, "remove": ["X-Powered-By"]},
        },
    )
    return {
        "workers": 1,
        "log": {"access": str(folder / "access.log")},
        "rate_limits": {"each_client": "1000/s"},
        "listeners": {"web": web},
        "routes": [route for host in HOSTS for route in _routes(host, folder / "public")],
        "pools": {"app": {"backends": [f"127.0.0.1:{port}" for port in ports], "health_check": "/healthz"}},
    }


def _routes(host: str, public: Path) -> list[dict[str, Any]]:
    def route(name: str, match: dict[str, str], **action: Any) -> dict[str, Any]:
        return {"name": f"{host.removesuffix('.test')}-{name}", "match": {"hosts": [host], **match}, **action}

    one_week = {"response": {"set": {"Cache-Control": "max-age=604800"}}}
    return [
        route("health", {"path": "/health"}, respond={"body": "ok"}),
        route("hidden", {"path_regex": r".*/\..*"}, respond={"status": 404}),
        route("moved", {"path_regex": "/old/(.*)"}, redirect="/new/{1}"),
        route("files", {"path_prefix": "/files"}, files=str(public)),
        route("cache", {"path_prefix": "/cache"}, pool="app", cache={"ignore_cookies": ["theme", "seen"]}),
        route("assets", {"path_regex": r"(?i).*\.(css|js|png)"}, pool="app", headers=one_week),
        route("api", {"path_prefix": "/api"}, pool="app", rewrite={"strip_prefix": "/api"}),
        route("pool", {}, pool="app"),
    ]


def _write_public(path: Path, content: bytes) -> None:
    path.write_bytes(content)
    path.chmod(0o644)


@contextmanager
def running_backends(folder: Path) -> Iterator[list[int]]:
    """Serve `folder`/public at two ports, and open both folders to all users."""
    for public in (folder, folder / "public", folder / "public" / "files"):
        public.mkdir(exist_ok=True)
        public.chmod(0o755)
    _write_public(folder / "public" / "page.json", PAGE)
    ports = free_ports(2)
    (folder / "nginx.conf").write_text(_NGINX.format(*ports))
    command = [str(require_program("nginx")), "-p", str(folder), "-c", "nginx.conf", "-e", "stderr"]
    with subprocess.Popen(command) as nginx:
        try:
            wait_until(lambda: nginx.poll() is not None or all(map(is_listening, ports)), READY_SECONDS)
            assert all(map(is_listening, ports)), "nginx did not start"
            yield ports
        finally:
            nginx.kill()


def environ_for(python: str | None) -> dict[str, str]:
    """What a Python needs to find the package. Ours needs nothing, so that its starts can be forks."""
    return {} if python in (None, sys.executable) else ENVIRON


@cache
def unprivileged_python() -> str | None:
    """A Python with which `nobody` can run the package, if we are root. Ours may be installed below /root."""
    if os.geteuid() != 0:
        return None
    group = getpwnam(USER).pw_gid
    for python in (sys.executable, f"/usr/bin/python3.{sys.version_info.minor}"):
        command = [python, "-c", f"import uvloop; open({str(PACKAGE / '__init__.py')!r})"]
        with suppress(PermissionError, FileNotFoundError):
            done = subprocess.run(command, env=ENVIRON, user=USER, group=group, extra_groups=(), capture_output=True)
            if done.returncode == 0:
                return python
    return None
