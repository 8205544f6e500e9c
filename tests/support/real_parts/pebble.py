"""Let's Encrypt's test authority `pebble` on loopback: `with Pebble(tmp_path, http=8080) as pebble: ...`."""

import json
import os
import socket
import ssl
import subprocess
import urllib.request
from collections.abc import Mapping
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from tests.support.daemons.daemon import wait_until
from tests.support.network.certificates import authority, issued
from tests.support.network.dns_server import DnsServer
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program

PATIENCE = 60.0


class Pebble:
    """An authority that checks names at the ports `http` and `tls` of 127.0.0.1.

    `hosts` are the names that lead there; `dns` answers for them, and a test may add records. `environ` has pebble's
    switches for faults, and `settings` more of its configuration. `resolver` is a server to ask in place of `dns`.
    """

    def __init__(
        self,
        folder: Path,
        *,
        http: int = 1,
        tls: int = 1,
        hosts: tuple[str, ...] = ("site.test",),
        environ: Mapping[str, str] | None = None,
        settings: Mapping[str, Any] | None = None,
        resolver: str = "",
    ) -> None:
        program = require_program("pebble")
        pair = issued("127.0.0.1", "authority.test")
        self.port, self._management = free_ports(2)
        self.directory = f"https://127.0.0.1:{self.port}/dir"
        self.trusted = str(authority().cert_path)
        self._context = ssl.create_default_context(cafile=self.trusted)
        self._log = folder / "pebble.log"
        configuration = {
            "listenAddress": f"127.0.0.1:{self.port}",
            "managementListenAddress": f"127.0.0.1:{self._management}",
            "certificate": str(pair.cert_path),
            "privateKey": str(pair.key_path),
            "httpPort": http,
            "tlsPort": tls,
            **(settings or {}),
        }
        (folder / "pebble.json").write_text(json.dumps({"pebble": configuration}))
        with ExitStack() as opened:
            self.dns = opened.enter_context(DnsServer())
            self.dns.records.update({(f"{host}.", "A"): ["127.0.0.1"] for host in hosts})
            with self._log.open("wb") as log:
                self._process = subprocess.Popen(
                    [program, "-config", str(folder / "pebble.json"), "-dnsserver", resolver or self.dns.address],
                    stdout=log,
                    stderr=log,
                    env={**os.environ, "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", **(environ or {})},
                )
            opened.callback(self._process.wait)
            opened.callback(self._process.kill)
            assert wait_until(self._listens, PATIENCE), self.said
            self._opened = opened.pop_all()

    def _listens(self) -> bool:
        """Pebble logs its addresses before it listens."""
        try:
            for port in (self.port, self._management):
                socket.create_connection(("127.0.0.1", port), PATIENCE).close()
        except ConnectionRefusedError:
            return False
        return True

    @property
    def said(self) -> str:
        """What it has logged."""
        return self._log.read_text()

    @property
    def root(self) -> str:
        """The certificate that browsers would trust, as PEM. Each start makes another one."""
        url = f"https://127.0.0.1:{self._management}/roots/0"
        with urllib.request.urlopen(url, context=self._context, timeout=PATIENCE) as answer:
            text: str = answer.read().decode()
            return text

    def settings(self, storage: Path, **more: Any) -> dict[str, Any]:
        """The section `acme` of a listener that orders here."""
        return {
            "agree_to_terms": True,
            "authority": self.directory,
            "authority_ca": self.trusted,
            "storage": str(storage),
            **more,
        }

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._opened.close()
