"""Three real daemons whose members serve ZooKeeper's clients: `with ThreeMembers(tmp_path) as three: ...`."""

import json
import os
import signal
import ssl
import urllib.error
import urllib.request
from base64 import b64encode
from functools import partial
from pathlib import Path
from typing import Any

from tests.support.cluster.three_balancers import NAMES, PATIENCE, Three, members_of
from tests.support.daemons.daemon import wait_until
from tests.support.network.certificates import authority, issued, tls_files
from tests.support.network.ports import free_ports


class ThreeMembers(Three):
    """`addresses` has the address for ZooKeeper's clients of each member, and `hosts` all of them in one string."""

    def __init__(self, folder: Path, **embedded: Any) -> None:
        self._embedded = embedded
        self.addresses = {name: f"127.0.0.1:{port}" for name, port in zip(NAMES, free_ports(3), strict=True)}
        self.hosts = ",".join(self.addresses.values())
        super().__init__(folder, extra=self._settings)

    def _settings(self, name: str) -> dict[str, Any]:
        return {"workers": 1, "coordination": {"embedded": {"zookeeper": self.addresses[name], **self._embedded}}}

    def kill_member(self, name: str) -> None:
        """Kill the member's process. Returns when its daemon has started another one, and that accepts writes."""
        daemon = self.daemons[name]
        (killed,) = members_of(daemon)
        starts = len(daemon.events("member.became_ready"))
        os.kill(killed, signal.SIGKILL)
        assert wait_until(lambda: len(daemon.events("member.became_ready")) > starts, PATIENCE), self.said()
        assert wait_until(partial(self.accepts_writes, name), PATIENCE), self.said()


def client_tls(common_name: str, *rights: str) -> ssl.SSLContext:
    pair = issued("client.test", *rights, common_name=common_name)
    context = ssl.create_default_context(cafile=authority().cert_path)
    context.load_cert_chain(pair.cert_path, pair.key_path)
    return context


class EncryptedMembers(ThreeMembers):
    """All ports need a certificate. The test itself has that of `root`."""

    def __init__(self, folder: Path) -> None:
        self.root = self.client_tls = client_tls("root", "balancer:may:admin")
        super().__init__(folder, tls=tls_files(issued("127.0.0.1")))

    def _ask(self, name: str, path: str, body: dict[str, Any]) -> dict[str, Any] | None:
        url = f"https://127.0.0.1:{self.clients[name]}/v3/{path}"
        try:
            with urllib.request.urlopen(url, json.dumps(body).encode(), timeout=10, context=self.root) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as error:
            with error:  # an earlier try with an unknown outcome may have succeeded
                return {} if b"already exists" in error.read() else None
        except OSError:
            return None

    def call(self, path: str, **body: Any) -> None:
        assert wait_until(lambda: any(self._ask(name, path, body) is not None for name in NAMES), PATIENCE), path

    def add_users(self, **passwords: str) -> None:
        """Add `root`, and users who may use the tree."""
        self.call("auth/role/add", name="tree")
        self.call(
            "auth/role/grant", name="tree", perm={"permType": "READWRITE", "key": b64encode(b"/zookeeper").decode()}
        )
        for name, password in {"root": "of root", **passwords}.items():
            self.call("auth/user/add", name=name, password=password)
            self.call("auth/user/grant", user=name, role="root" if name == "root" else "tree")

    def accepts_writes(self, name: str) -> bool:
        return self._ask(name, "kv/deleterange", {"key": "aw=="}) is not None
