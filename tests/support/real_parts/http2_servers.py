"""Real servers of HTTP/2 without TLS: Node, Caddy (Go's net/http) and nginx.

Each passes its requests to an application by HTTP/1.1, so a test decides when a body is read and a response is sent.
All limits of HTTP/2 keep their defaults.
"""

import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support.daemons.daemon import READY_SECONDS, wait_until
from tests.support.network.ports import free_ports, is_listening
from tests.support.real_parts.programs import require_program

# Node gets each response as one buffer, as from a handler that has rendered it.
_NODE = """
const [application, ...ports] = process.argv.slice(2).map(Number);
function serve(request, response) {
  const length = request.headers["content-length"];
  const headers = length ? {"content-length": length} : {};
  const target = {host: "127.0.0.1", port: application, method: request.method, path: request.url, agent: false};
  const inner = require("http").request({...target, headers}, (answer) => {
    const parts = [];
    answer.on("data", (part) => parts.push(part));
    answer.on("end", () => response.writeHead(answer.statusCode).end(Buffer.concat(parts)));
  });
  inner.on("error", (error) => response.destroy(error));
  request.pipe(inner);
}
for (const port of ports) require("http2").createServer(serve).listen(port, "127.0.0.1");
"""
_CADDY = """{{
    admin off
    persist_config off
    servers {{
        protocols h1 h2c
    }}
}}
{addresses} {{
    bind 127.0.0.1
    reverse_proxy 127.0.0.1:{application}
}}
"""
_NGINX = """daemon off; master_process off; pid pid; events {{ }}
http {{
    access_log off; client_max_body_size 0;
    client_body_temp_path body; proxy_temp_path proxy;
    fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
    server {{ {listens} location / {{ proxy_pass http://127.0.0.1:{application}; }} }}
}}
"""


def _node(folder: Path, application: int, ports: Sequence[int]) -> list[str]:
    (script := folder / "server.js").write_text(_NODE)
    return [str(script), str(application), *map(str, ports)]


def _caddy(folder: Path, application: int, ports: Sequence[int]) -> list[str]:
    addresses = ", ".join(f"http://:{port}" for port in ports)
    (config := folder / "Caddyfile").write_text(_CADDY.format(addresses=addresses, application=application))
    return ["run", "--config", str(config)]


def _nginx(folder: Path, application: int, ports: Sequence[int]) -> list[str]:
    listens = " ".join(f"listen 127.0.0.1:{port} http2;" for port in ports)
    (config := folder / "nginx.conf").write_text(_NGINX.format(listens=listens, application=application))
    return ["-p", str(folder), "-c", str(config), "-e", "stderr"]


_ARGUMENTS = {"node": _node, "caddy": _caddy, "nginx": _nginx}
SERVERS = tuple(_ARGUMENTS)


@contextmanager
def running_server(name: str, application: int, folder: Path) -> Iterator[list[int]]:
    """Run one of SERVERS before the application at this port. Yields its two ports."""
    ports, log = free_ports(2), folder / f"{name}.log"
    command = [str(require_program(name)), *_ARGUMENTS[name](folder, application, ports)]
    environ = {**os.environ, "XDG_DATA_HOME": str(folder), "XDG_CONFIG_HOME": str(folder)}
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output, env=environ) as process:
        try:
            wait_until(lambda: process.poll() is not None or all(map(is_listening, ports)), READY_SECONDS)
            assert all(map(is_listening, ports)), log.read_text()
            yield ports
        finally:
            process.kill()
