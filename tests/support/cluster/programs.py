"""The files that `balancer cluster credentials` makes for a program, and requests with them."""

import json
import ssl
import urllib.error
import urllib.request
from pathlib import Path

from click.testing import CliRunner, Result

from balancer.cli.cluster.command import command
from balancer.client.tls import Tls
from tests.support.cluster.three_balancers import PATIENCE
from tests.support.daemons.daemon import Daemon


def cluster(*words: object, status: int = 0) -> Result:
    """The commands for credentials find their daemon by its file."""
    result = CliRunner().invoke(command, [str(word) for word in words], env={"BALANCER_ADMIN": None})
    assert result.exit_code == status, result.output
    return result


class Credential:
    def __init__(self, daemon: Daemon, name: str, folder: Path, may: str = "") -> None:
        cluster("credentials", daemon.config_path, name, "--folder", folder, *(("--may", may) if may else ()))
        self.ca, self.cert, self.key = (str(folder / file) for file in ("ca.pem", "client.pem", "client.key"))
        self.tls = Tls(ca=self.ca, cert=self.cert, key=self.key)
        self.context = ssl.create_default_context(cafile=self.ca)
        self.context.load_cert_chain(self.cert, self.key)


def first_line(port: int, path: str, body: object, credential: Credential | None = None, token: str = "") -> str:
    """Return the start of the member's answer, also of a refusal or a stream."""
    url = f"http{'' if credential is None else 's'}://127.0.0.1:{port}{path}"
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Authorization": token} if token else {})
    context = None if credential is None else credential.context
    try:
        answer = urllib.request.urlopen(request, timeout=PATIENCE, context=context)
    except urllib.error.HTTPError as error:
        answer = error
    with answer:
        return str(answer.readline(65536).decode(errors="replace"))
