"""The DNS server Knot on loopback, with the zone site.test: `with Knot(tmp_path) as knot: ...`."""

import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Self

import dns.exception
import dns.message
import dns.query

from tests.support.daemons.daemon import wait_until
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program

PATIENCE = 60.0
KEY_NAME = "acme"
KEY = "bWFkZSB1cCBmb3IgdGhlIHRlc3RzIG9mIHVwZGF0ZXM="
"""This key may change the TXT records of the zone."""
_CONFIGURATION = """
server:
  listen: 127.0.0.1@{port}
  rundir: {run}
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
log:
  - target: stderr
    any: info
database:
  storage: {run}
key:
  - id: {key_name}
    algorithm: hmac-sha256
    secret: {key}
acl:
  - id: challenges
    key: {key_name}
    action: update
    update-type: TXT
zone:
  - domain: site.test
    storage: {run}
    file: zone
    acl: challenges
    zonefile-sync: -1
    journal-content: none
"""
_ZONE = "$TTL 5\n@ SOA ns admin 1 60 60 60 5\n@ NS ns\nns A 127.0.0.1\n"


class Knot:
    """`records` are more lines of the zone file."""

    def __init__(self, folder: Path, records: str = "") -> None:
        program = require_program("knotd")
        (self._port,) = free_ports(1)
        self.address = f"127.0.0.1:{self._port}"
        self._log = folder / "knot.log"
        with ExitStack() as opened:
            run = Path(opened.enter_context(tempfile.TemporaryDirectory()))  # a short path, for its control socket
            (run / "zone").write_text(_ZONE + records)
            (run / "conf").write_text(_CONFIGURATION.format(port=self._port, run=run, key_name=KEY_NAME, key=KEY))
            with self._log.open("wb") as log:
                process = subprocess.Popen([program, "--config", run / "conf"], stdout=log, stderr=log)
            opened.callback(process.wait)
            opened.callback(process.kill)
            assert wait_until(self._has_zone, PATIENCE), self.said
            self._opened = opened.pop_all()

    def _has_zone(self) -> bool:
        try:
            return bool(self._ask("site.test", "SOA").answer)
        except OSError, EOFError, dns.exception.DNSException:
            return False

    def _ask(self, name: str, kind: str) -> dns.message.Message:
        return dns.query.tcp(dns.message.make_query(name, kind), "127.0.0.1", PATIENCE, self._port)

    def texts(self, name: str) -> list[str]:
        """The TXT records of a name."""
        return sorted(each.to_text().strip('"') for records in self._ask(name, "TXT").answer for each in records)

    @property
    def said(self) -> str:
        """What it has logged."""
        return self._log.read_text()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._opened.close()
