"""Three balancers in a cluster, with their backends and their file."""

import itertools
import os
import shutil
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

import httpx
import yaml

from tests.integration.operations.mixed_cluster import site_file
from tests.integration.operations.mixed_cluster.balancers import PATIENCE, TOKEN, Balancer
from tests.integration.operations.mixed_cluster.journal import Journal, Violation
from tests.integration.operations.mixed_cluster.servers import Fleet
from tests.support.cluster import three_balancers
from tests.support.cluster.engines import chosen_engine
from tests.support.daemons import usual_site
from tests.support.daemons.daemon import wait_until
from tests.support.daemons.releases import BASELINE

PHOTO = Random(0).randbytes(100_000)
PANORAMA = Random(1).randbytes(12_000_000)  # more than the buffers of the sockets hold


@dataclass(frozen=True, kw_only=True)
class Size:
    hosts: Sequence[str]
    workers: int
    old_balancers: int  # so many begin with the baseline


class Site:
    """All that it starts ends with `stack`. No process of `spared` is killed, so its memory can show a leak."""

    def __init__(self, stack: ExitStack, journal: Journal, size: Size) -> None:
        self.journal = journal
        # pytest's folders are closed to other users.
        self.folder = Path(stack.enter_context(TemporaryDirectory(prefix="balancer-mixed-")))
        self.shop = site_file.Pool(name="shop", cookie="server")
        self.search = site_file.Pool(name="search")
        self.shop_fleet = stack.enter_context(closing(Fleet(3)))
        self.search_fleet = stack.enter_context(closing(Fleet(2)))
        self.workers = dict.fromkeys(three_balancers.NAMES, size.workers)
        self.hosts = size.hosts
        self.automatic_host = ""  # its certificate is ordered from an authority that is down
        self.edition_numbers = itertools.count(1)  # of the shared configuration
        self.renaming = threading.Lock()  # held while the balancers have different names for the shop
        self.writing = threading.Lock()  # held while a file is written, is wrong, or is needed for a start
        self._stack = stack
        self._python = usual_site.unprivileged_python()
        self.witness_ports = stack.enter_context(usual_site.running_backends(self.folder))
        self._authority = stack.enter_context(socket.socket())
        self._authority.bind(("127.0.0.1", 0))
        self.balancers = [Balancer(name, self.folder, self._python) for name in self.workers]
        self.spared, *self.victims = self.balancers
        self.old_balancers = self.balancers[: size.old_balancers]

    def start(self, released: Path | None) -> None:
        """`released` is the compiled package of the baseline. Without it, it runs interpreted."""
        self.journal.note(f"the site is in {self.folder}")
        for balancer in self.old_balancers:
            if released:
                balancer.installation.put_copy(released)
            else:
                balancer.installation.put_commit(BASELINE)
        self._write("token", TOKEN.encode(), 0o600)
        self._write("rules.py", site_file.RULES.encode(), 0o644)
        self._write("public/files/photo.jpg", PHOTO, 0o644)
        self._write("public/files/panorama.jpg", PANORAMA, 0o644)
        self.shop_fleet.start()
        self.search_fleet.start()
        for balancer in self.balancers:
            self._hand_over(balancer.folder)
            self._hand_over(balancer.temporary_folder)
            balancer.start(self.text(balancer))
            self._stack.callback(self._keep_logs, balancer)
            self._stack.callback(balancer.close)
        self.wait_for_cluster()

    def _write(self, name: str, content: bytes, mode: int) -> None:
        path = self.folder / name
        path.write_bytes(content)
        path.chmod(mode)
        self._hand_over(path)

    def _hand_over(self, path: Path) -> None:
        if self._python:
            shutil.chown(path, usual_site.USER)

    def _keep_logs(self, balancer: Balancer) -> None:
        for log in (balancer.folder / "stderr", *balancer.folder.glob("access.log*")):
            shutil.copy(log, self.journal.folder / f"{balancer.name}.{log.name}")

    def text(self, balancer: Balancer) -> str:
        settings = usual_site.configuration(self.folder, self.witness_ports)
        settings["listeners"]["web"]["bind"] = f"127.0.0.1:{balancer.port}"
        usual_routes = [route for route in settings["routes"] if route["match"]["hosts"][0] in self.hosts]
        settings["routes"] = site_file.routes(self.shop, self.search, self.folder / "rules.py") + usual_routes
        for pool, fleet in ((self.shop, self.shop_fleet), (self.search, self.search_fleet)):
            settings["pools"][pool.name] = pool.settings(fleet.listed)
        if self.automatic_host:
            settings["listeners"]["automatic"] = {"bind": "127.0.0.1:0", "tls": {"acme": self._acme(balancer)}}
        if os.geteuid() == 0:
            settings["user"] = usual_site.USER if self._python else "root"
        settings |= {
            "workers": self.workers[balancer.name],
            "runtime_dir": str(balancer.folder / "run"),
            "shutdown_delay": "10ms",
            "log": {"access": str(balancer.folder / "access.log")},
            "admin": {"bind": f"127.0.0.1:{balancer.admin_port}", "token_file": str(self.folder / "token")},
            "coordination": self._coordination(balancer),
        }
        if balancer.includes_shared:
            settings = {"include": ["cluster:site"], **settings}  # its routes come first
        return yaml.dump(settings, Dumper=yaml.CSafeDumper, sort_keys=False)

    def _coordination(self, balancer: Balancer) -> dict[str, Any]:
        peers = {each.name: each.peer_port for each in self.balancers}
        file = three_balancers.configuration(balancer.name, peers, balancer.client_port, balancer.folder / "data")
        return three_balancers.merged(file["coordination"], {"embedded": {"engine": chosen_engine()}})

    def _acme(self, balancer: Balancer) -> dict[str, Any]:
        return {
            "agree_to_terms": True,
            "authority": f"https://127.0.0.1:{self._authority.getsockname()[1]}/dir",
            "hosts": self.automatic_host,
            "storage": str(balancer.folder / "certificates"),
        }

    def reload(self, *balancers: Balancer) -> None:
        """Bring the present settings to these balancers, by default to all."""
        for balancer in balancers or self.balancers:
            with self.writing:
                balancer.write(self.text(balancer).encode())
            self.order(balancer, "POST", "reload")
            self.journal.count("reloads")

    def order(self, balancer: Balancer, method: str, path: str, body: object = None) -> None:
        self.insist(lambda: balancer.admin.request(method, f"/api/v1/{path}", json=body).raise_for_status())

    def insist[T](self, call: Callable[[], T]) -> T:
        """Repeat a call of the admin API, because a kill may have spoiled it."""
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            try:
                return call()
            except httpx.HTTPStatusError as error:
                self.journal.note(f"  {error.request.url}: {error.response.status_code} {error.response.text}")
            except httpx.TransportError as error:
                self.journal.note(f"  {error.request.url}: {error!r}")
            time.sleep(2)
        return call()

    def command(self, balancer: Balancer, *words: str) -> int:
        """Run `balancer WORDS`, and return its exit status."""
        return self.run(balancer, *words).returncode

    def run(self, balancer: Balancer, *words: str) -> subprocess.CompletedProcess[str]:
        done = balancer.run(*words)
        self.record(balancer, done)
        return done

    def record(self, balancer: Balancer, done: subprocess.CompletedProcess[str], *, was_killed: bool = False) -> None:
        line = f"{balancer.name}: balancer {' '.join(done.args)}: exit status {done.returncode}"
        self.journal.note(f"  {line}")
        self.journal.append("commands.log", f"{line}\n{done.stdout}")
        if "Traceback" in done.stdout or (done.returncode < 0 and not was_killed):
            self.journal.report(Violation.CRASH, f"{line}\n{done.stdout}")

    def shared_version(self, number: int = 0) -> dict[str, Any]:
        """A version of the shared configuration, by default the current one, with the history."""
        path = f"/api/v1/shared-config?name=site&version={number}"
        return self.insist(lambda: self.spared.admin.get(path).raise_for_status()).json()

    def wait_for_cluster(self) -> None:
        ports = [balancer.client_port for balancer in self.balancers]
        assert wait_until(lambda: all(map(three_balancers.put, ports)), PATIENCE), "a member takes no writes"
