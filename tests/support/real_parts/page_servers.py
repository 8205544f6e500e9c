"""nginx, Flask and Node, which serve the files of one folder, each with its own reading of paths and hosts.

For the host `admin.*`, each answers SECRET, and prefers X-Forwarded-Host as applications behind a proxy do.
"""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.daemons.daemon import wait_until
from tests.support.network.ports import free_ports, is_listening
from tests.support.real_parts.programs import require_program

_NGINX = """daemon off; master_process off; pid FOLDER/nginx.pid; events { }
http {
  access_log off; client_body_temp_path FOLDER; proxy_temp_path FOLDER;
  fastcgi_temp_path FOLDER; uwsgi_temp_path FOLDER; scgi_temp_path FOLDER;
  server {
    listen 127.0.0.1:PORT; root ROOT; index none;
    if ($http_x_forwarded_host ~* ^admin[.]) { return 200 SECRET; }
    location = /login/admins { if ($cookie_user != alice) { return 401; } return 200; }
    location = /login/groups {
      if ($cookie_user = alice) { add_header Remote-Groups admins; return 200; }
      return 200;
    }
  }
}
"""
_FLASK = """
import sys, flask
from werkzeug.middleware.proxy_fix import ProxyFix
app = flask.Flask("pages", static_folder=sys.argv[2], static_url_path="")
app.wsgi_app = ProxyFix(app.wsgi_app, x_host=1)
app.before_request(lambda: "SECRET" if flask.request.host.lower().startswith("admin.") else None)
app.add_url_rule("/admin/<path:rest>", "admin", lambda rest: "SECRET")
app.run("127.0.0.1", int(sys.argv[1]))
"""
_NODE = """
const [port, root] = process.argv.slice(1);
require("http").createServer((request, response) => {
  try {
    const url = new URL(request.url, "http://" + request.headers["x-forwarded-host"]);
    const file = require("path").join(root, require("path").normalize(decodeURIComponent(url.pathname)));
    response.end(url.hostname.startsWith("admin.") ? "SECRET" : require("fs").readFileSync(file));
  } catch { response.writeHead(404).end(); }
}).listen(+port, "127.0.0.1");
"""


@contextmanager
def page_servers(folder: Path, root: Path) -> Iterator[dict[str, str]]:
    """Yield the address of each server. nginx is also a login service, whose only admin is alice."""
    nginx, flask, node = ports = free_ports(3)
    settings = folder / "pages.conf"
    settings.write_text(_NGINX.replace("PORT", str(nginx)).replace("ROOT", str(root)).replace("FOLDER", str(folder)))
    commands = (
        [str(require_program("nginx")), "-e", "stderr", "-c", str(settings)],
        [sys.executable, "-c", _FLASK, str(flask), str(root)],
        [str(require_program("node")), "-e", _NODE, str(node), str(root)],
    )
    require_program("flask")
    with ExitStack() as stack:
        log = stack.enter_context((folder / "pages.log").open("wb"))
        for command in commands:
            process = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
            stack.callback(process.terminate)
        assert wait_until(lambda: all(map(is_listening, ports)), 60), (folder / "pages.log").read_text()
        yield {name: f"127.0.0.1:{port}" for name, port in zip(("nginx", "flask", "node"), ports, strict=True)}
