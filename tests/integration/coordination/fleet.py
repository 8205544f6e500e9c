"""Three balancers with a shared configuration, on machines that are network namespaces, and their steady visitors.

The site has two releases. Its file names the old one, and `deploy --cluster` has moved the traffic to the new one.
"""

import asyncio
import json
import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.integration.coordination.real_network import DESK, Namespaces, links_of
from tests.support.clients.steady_load import Failure, SteadyLoad
from tests.support.cluster.three_balancers import NAMES, PATIENCE, TOKEN, Balancers, get, write_token
from tests.support.daemons.scripted import Origin, ok
from tests.support.daemons.usual_site import USER, environ_for, unprivileged_python

SITE = """\
listeners:
  web: {{bind: "${{ADDRESS}}:80"}}
routes:
  - {{name: word, match: {{path: /word}}, respond: {{status: 200, body: {word}}}}}
  - {{name: all, pool: app, error_pages: {page}}}
pools:
  app:
    backends: ["{backend}"]
    health_check: {{path: {check}, interval: 100s, timeout: 90s}}
"""
NOT_FOUND = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"


class Gate:
    """A health check that holds a push in one balancer's trial. `where` is its name, or its turn, counted from 1."""

    def __init__(self, where: str | int, name_of: Callable[[str], str]) -> None:
        self.takers: list[str] = []
        self.opened = threading.Event()
        self._reached = threading.Event()
        self._where = where
        self._name_of = name_of
        self._lock = threading.Lock()

    def __call__(self, talk, _) -> bool:
        name = self._name_of(talk.sock.getpeername()[0])
        with self._lock:
            if name not in self.takers:
                self.takers.append(name)
        if self._where in (name, self.takers.index(name) + 1):
            self._reached.set()
            self.opened.wait(2 * PATIENCE)
        talk.send(ok(b""))
        return True

    def wait(self) -> None:
        assert self._reached.wait(PATIENCE), self.takers


class Fleet(Balancers):
    """Root starts the daemons. They run as `nobody` where that user can run the package."""

    def __init__(self, stack: ExitStack, folder: Path, network: Namespaces) -> None:
        super().__init__(folder)
        self.network = network
        self.hosts = {name: network.peer(name).host for name in (DESK, *NAMES)}
        self.old, self.new = (stack.enter_context(Origin(host=self.hosts[DESK])) for _ in range(2))
        for origin, body in ((self.old, b"old"), (self.new, b"new")):
            origin.fallback = lambda talk, _, body=body: bool(talk.send(ok(body)))
            origin.on("/wrong", self._refuse_check)
        self.wrongly_checking: set[str] = set()
        self.joining: set[str] = set()
        self.visitors: dict[str, SteadyLoad] = {}
        self._failures: dict[str, list[Failure]] = {}
        self._python = unprivileged_python()
        self._stack = stack
        stack.callback(self.close)
        folder.chmod(0o755)
        self._user = USER if self._python else "root"
        self._token = write_token(folder)
        (folder / "secret").touch(0o600)
        (folder / "secret").write_text(TOKEN[::-1])
        shutil.chown(folder / "secret", self._user)

    def _refuse_check(self, talk, _) -> bool:
        self.wrongly_checking.add(self.name_of(talk.sock.getpeername()[0]))
        return bool(talk.send(NOT_FOUND))

    # ---- machines

    def configuration(self, name: str) -> dict[str, Any]:
        member = {
            "name": name,
            "members": {each: self.network.address(each) for each in NAMES},
            "client": f"{self.hosts[name]}:2379",
            "data_dir": str(self.folder / name / "data"),
            "peer_secret_file": str(self.folder / "secret"),
            "insecure": True,
            "join": name in self.joining,
        }
        return {
            "workers": 1,
            "user": self._user,
            "admin": {"bind": f"{self.hosts[name]}:9901", "token_file": str(self._token)},
            "coordination": {"embedded": member},
            "include": ["cluster:site"],
        }

    def options(self, name: str) -> dict[str, Any]:
        return {
            "environ": environ_for(self._python) | {"ADDRESS": self.hosts[name]},
            "current_folder": self.folder / name,
            "launcher": self.network.command(name),
            "program": (self._python or sys.executable, "-m", "balancer"),
            "ready_within": 0,
        }

    def switch_off(self, name: str) -> None:
        """Its visitors leave first, as after a failover."""
        self.end_visits(name)
        self.daemons[name].kill()

    def wipe(self, name: str) -> None:
        shutil.rmtree(self.folder / name)

    def cut_off(self, name: str) -> None:
        asyncio.run(self.network.cut(links_of(name, NAMES, hears=False, is_heard=False)))

    def reconnect(self, name: str) -> None:
        asyncio.run(self.network.mend(links_of(name, NAMES, hears=False, is_heard=False)))

    def name_of(self, host: str) -> str:
        return next(name for name, each in self.hosts.items() if each == host)

    # ---- visitors

    def begin_visits(self, name: str) -> None:
        load = SteadyLoad((self.hosts[name], 80), clients=1, target="/visit", body=b"new", pause=0.2)
        self.visitors[name] = self._stack.enter_context(load)

    def end_visits(self, name: str) -> None:
        load = self.visitors.pop(name)
        load.stop()
        self._failures.setdefault(name, []).extend(load.failures)

    def take_failures(self) -> dict[str, list[Failure]]:
        """Wait for further answers at each machine. Return the failures since the last call."""
        for name, load in list(self.visitors.items()):
            load.go_on(2)
            self.end_visits(name)
            self.begin_visits(name)
        failures, self._failures = self._failures, {}
        return {name: each for name, each in failures.items() if each}

    # ---- commands

    def spawn(self, *words: str, at: str = "n1") -> subprocess.Popen[str]:
        environ = os.environ | {
            "BALANCER_ADMIN": self.admin_url(at),
            "BALANCER_ADMIN_TOKEN_FILE": str(self._token),
            "BALANCER_ENDPOINTS": f"http://{self.hosts[at]}:2379",
            "BALANCER_PLAINTEXT": "1",
        }
        line = [sys.executable, "-m", "balancer", *words]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        process = self._stack.enter_context(subprocess.Popen(line, cwd=self.folder, env=environ, text=True, **pipes))
        self._stack.callback(process.kill)
        return process

    def finish(self, process: subprocess.Popen[str], status: int = 0) -> str:
        output = process.communicate(timeout=2 * PATIENCE)[0]
        assert process.returncode == status, output + self.said()
        return output

    def change_members(self, *words: str) -> None:
        """The cluster refuses a change for a while after an election."""

        def has_changed() -> bool:
            command = self.spawn("cluster", "--user", "root", "--password-file", self._token.name, "members", *words)
            print(command.communicate()[0])
            return command.returncode == 0

        self.until(has_changed)

    def address(self, origin: Origin) -> str:
        return f"{self.hosts[DESK]}:{origin.port}"

    def push(self, word: str, *, at: str = "n1", **settings: str) -> subprocess.Popen[str]:
        usual = {"backend": self.address(self.old), "check": "/healthz", "page": "on"}
        (self.folder / "site.yaml").write_text(SITE.format(word=word, **usual | settings))
        return self.spawn("config", "push", "site.yaml", at=at)

    def held_push(self, word: str, where: str | int, **settings: str) -> tuple[subprocess.Popen[str], Gate]:
        gate = Gate(where, self.name_of)
        self._stack.callback(gate.opened.set)
        self.new.on(f"/gate/{word}", gate)
        return self.push(word, check=f"/gate/{word}", **settings), gate

    # ---- what the machines show

    def admin_url(self, name: str) -> str:
        return f"http://{self.hosts[name]}:9901"

    def word(self, name: str) -> str:
        return get(f"http://{self.hosts[name]}/word")[1]

    def number(self) -> int:
        return self.shown("n1", "shared-config")["number"]

    def until(self, condition: Callable[[], object]) -> None:
        """Check rarely, because some waits are long, and each check costs the daemons CPU time."""
        deadline = time.monotonic() + PATIENCE
        while not condition():
            assert time.monotonic() < deadline, self.said()
            time.sleep(0.25)

    def until_all_use(self, word: str, names: Iterable[str] = NAMES) -> None:
        """Wait until they serve the version with `word`, and have saved it."""

        def has_saved(name: str) -> bool:
            file = self.folder / name / "run/shared-config.json"
            return file.exists() and f"body: {word}}}" in json.loads(file.read_text())["copies"]["site"]["text"]

        self.until(lambda: all(self.word(name) == word and has_saved(name) for name in names))
