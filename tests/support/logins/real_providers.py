"""Starts real providers of OpenID Connect: npm's oidc-provider, and Debian's Glewlwyd. Each knows the client CLIENT."""

import json
import shutil
import socket
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from jwt.algorithms import RSAAlgorithm

from tests.support.daemons.scripted import eventually
from tests.support.logins.provider import CLIENT, SECRET, private_key
from tests.support.logins.visitor import Visitor
from tests.support.network.certificates import Pair
from tests.support.network.ports import free_ports
from tests.support.real_parts.grpc_programs import printed, started
from tests.support.real_parts.programs import require_program

GLEWLWYD_SECRET = "secret-of-the-shop"
_ALICE = {"username": "alice", "password": "wonderland"}
_SCHEMA = Path("/usr/share/dbconfig-common/data/glewlwyd/install/sqlite3")
_GLEWLWYD = """
port={port}
bind_address="127.0.0.1"
external_url="http://127.0.0.1:{port}"
login_url="login.html"
api_prefix="api"
log_mode="console"
log_level="WARNING"
cookie_secure=0
admin_scope="g_admin"
profile_scope="g_profile"
user_module_path="/usr/lib/glewlwyd/user"
client_module_path="/usr/lib/glewlwyd/client"
user_auth_scheme_module_path="/usr/lib/glewlwyd/scheme"
plugin_module_path="/usr/lib/glewlwyd/plugin"
hash_algorithm="SHA512"
database={{type="sqlite3"; path="{folder}/glewlwyd.db";}};
"""


def install_oidc_provider(folder: Path) -> str:
    """Return its script."""
    install = [str(require_program("npm")), "install", "--prefix", str(folder), "--no-audit", "--no-fund"]
    subprocess.run([*install, "--ignore-scripts", "oidc-provider@9.16.1"], check=True, capture_output=True, timeout=200)
    return str(shutil.copy(Path(__file__).with_name("oidc_provider.mjs"), folder))  # modules ignore NODE_PATH


@contextmanager
def oidc_provider(script: str, site: str, pair: Pair | None = None) -> Iterator[str]:
    """Yield its issuer. `site` is the origin of the client. With a certificate, it calls itself https://id.test."""
    tls = pair and {"cert": pair.cert.decode(), "key": pair.key.decode()}
    urls = {"redirect_uris": [f"{site}/oauth2/callback"], "post_logout_redirect_uris": [f"{site}/bye"]}
    with started(["node"], script, tls=tls, client={"client_id": CLIENT, "client_secret": SECRET, **urls}) as process:
        yield printed(process)


@contextmanager
def glewlwyd(folder: Path, site: str, visitor: Visitor) -> Iterator[str]:
    """Yield its issuer. `visitor` has logged in there as alice, with the calls that the provider's page makes."""
    program, [port] = require_program("glewlwyd"), free_ports(1)
    with closing(sqlite3.connect(folder / "glewlwyd.db")) as database:
        database.executescript(f"PRAGMA synchronous=OFF; {_SCHEMA.read_text()}")
    (folder / "glewlwyd.conf").write_text(_GLEWLWYD.format(port=port, folder=folder))
    with subprocess.Popen([program, f"--config-file={folder}/glewlwyd.conf"]) as process:
        try:
            assert eventually(lambda: process.poll() is not None or _listens(port))
            api = f"http://127.0.0.1:{port}/api"
            _set_up(api, site)
            _call(visitor, f"{api}/auth/", _ALICE)
            _call(visitor, f"{api}/auth/grant/{CLIENT}", {"scope": "openid"}, "PUT")
            yield f"{api}/oidc"
        finally:
            process.kill()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _call(visitor: Visitor, url: str, content: object, method: str = "POST") -> None:
    answer = visitor.ask(url, "Content-Type: application/json", method=method, body=json.dumps(content).encode())
    assert answer.status == 200, answer


def _set_up(api: str, site: str) -> None:
    admin, key = Visitor(), RSAAlgorithm.to_jwk(private_key("first"), as_dict=True)
    del key["key_ops"]
    parameters = {
        "iss": f"{api}/oidc",
        "jwks-private": json.dumps({"keys": [{**key, "kid": "first", "alg": "RS256"}]}),
        "default-kid": "first",
        "access-token-duration": 3600,
        "email-claim": "mandatory",
        **dict.fromkeys(("jwks-show", "auth-type-code-enabled", "pkce-allowed", "pkce-required"), True),
    }
    client = {
        "client_id": CLIENT,
        "confidential": True,
        "client_secret": GLEWLWYD_SECRET,
        "redirect_uri": [f"{site}/oauth2/callback"],
        "authorization_type": ["code"],
        "token_endpoint_auth_method": ["client_secret_basic"],
        "scope": [],
    }
    _call(admin, f"{api}/auth/", {"username": "admin", "password": "password"})  # the default of a new database
    _call(admin, f"{api}/mod/plugin/", {"module": "oidc", "name": "oidc", "parameters": parameters})
    _call(admin, f"{api}/client/", client)
    _call(admin, f"{api}/user/", {**_ALICE, "email": "alice@example.com", "scope": ["openid", "g_profile"]})
