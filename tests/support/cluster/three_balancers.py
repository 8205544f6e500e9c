"""The harness for several real balancers or members: `with Three(tmp_path) as three: ...`.

Rules that several balancers follow are tested with virtual ones (tests/support/virtual/fleet.py).
"""

import json
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Self
from urllib.parse import urlsplit

from tests.support.daemons.daemon import STOP_SECONDS, Daemon, wait_until
from tests.support.network.ports import free_ports

PATIENCE = 60.0
NAMES = ("n1", "n2", "n3")
TOKEN = "0123456789abcdef" * 2
_TOKEN_FILE = "token-of-all"

type Extra = Callable[[str], Mapping[str, Any]]
"""What one of them has in its configuration beside the rest."""


def configuration(name: str, peers: Mapping[str, int], client: int, data: Path) -> dict[str, Any]:
    """One with a member that answers every request itself. `peers`: name -> port, of all members."""
    member = {
        "name": name,
        "members": {each: f"127.0.0.1:{port}" for each, port in peers.items()},
        "client": f"127.0.0.1:{client}",
        "data_dir": str(data),
    }
    return {
        "listeners": {"web": {"bind": "127.0.0.1:0"}},
        "routes": [{"name": "all", "respond": {"status": 200, "body": "served"}}],
        "coordination": {"embedded": member},
    }


def merged(base: Mapping[str, Any], more: Mapping[str, Any]) -> dict[str, Any]:
    """`base` with what `more` has: mappings key by key, anything else replaced."""
    result = dict(base)
    for key, value in more.items():
        before = result.get(key)
        result[key] = merged(before, value) if isinstance(before, Mapping) and isinstance(value, Mapping) else value
    return result


def ask(
    port: int,
    path: str,
    body: Mapping[str, Any],
    timeout: float = 10.0,
    *,
    token: str | None = None,
    tls: ssl.SSLContext | None = None,
) -> dict[str, Any] | None:
    """An answer of a member's API; None where there was none, or an error."""
    url = f"{'https' if tls else 'http'}://127.0.0.1:{port}{path}"
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Authorization": token} if token else {})
    try:
        with urllib.request.urlopen(request, timeout=timeout, context=tls) as answer:
            found: dict[str, Any] = json.load(answer)
            return found
    except urllib.error.HTTPError as error:
        error.close()
        return None
    except OSError:
        return None


def get(url: str, token: str = "") -> tuple[int, str]:
    """The status and the text of an answer, or 0 and "" where there was none."""
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    try:
        with urllib.request.urlopen(request, timeout=30) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()
    except OSError:
        return 0, ""


def leads(port: int, tls: ssl.SSLContext | None = None) -> bool:
    status = ask(port, "/v3/maintenance/status", {}, timeout=2.0, tls=tls)
    return status is not None and status.get("leader") == status["header"]["member_id"]


def write_token(folder: Path) -> Path:
    """Give TOKEN to the `Balancers` that start in this folder, as their admin token."""
    file = folder / _TOKEN_FILE
    file.touch(0o600)
    file.write_text(TOKEN)
    return file


def put(port: int, value: str = "YQ==") -> bool:
    """Write the key "k"; False where that was not possible. `value` in base64."""
    return ask(port, "/v3/kv/put", {"key": "aw==", "value": value}) is not None


def value_at(port: int) -> str | None:
    """What the key "k" holds, in base64."""
    answer = ask(port, "/v3/kv/range", {"key": "aw=="})
    return answer["kvs"][0]["value"] if answer and answer.get("kvs") else None


def members_of(daemon: Daemon) -> list[int]:
    """The process ids of its member."""
    return members_below(daemon.pid)


def members_below(pid: int) -> list[int]:
    """The process ids of members that this process started from its first thread."""
    found = []
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        with suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
            if b"balancer.daemon.member" in Path(f"/proc/{child}/cmdline").read_bytes():
                found.append(int(child))
    return found


class Cluster(ABC):
    """Members on loopback. `peers` and `clients` have their ports by name. It is a context manager."""

    client_tls: ssl.SSLContext | None = None

    def __init__(self, folder: Path, names: Sequence[str] = NAMES) -> None:
        ports = free_ports(2 * len(names))
        self.folder = folder
        self.names = tuple(names)
        self.peers = dict(zip(names, ports[::2], strict=True))
        self.clients = dict(zip(names, ports[1::2], strict=True))

    @abstractmethod
    def said(self) -> str:
        """What all of them have logged."""

    @abstractmethod
    def close(self) -> None:
        """End them all, whatever state they are in."""

    def until(self, condition: Callable[[], object]) -> None:
        assert wait_until(condition, PATIENCE), self.said()

    def url(self, name: str) -> str:
        return f"{'https' if self.client_tls else 'http'}://127.0.0.1:{self.clients[name]}"

    @property
    def urls(self) -> list[str]:
        return list(map(self.url, self.names))

    def asked(self, name: str, path: str, body: Mapping[str, Any]) -> dict[str, Any] | None:
        """The answer of a member, as by `ask`."""
        return ask(self.clients[name], path, body, tls=self.client_tls)

    def accepts_writes(self, name: str) -> bool:
        return self.asked(name, "/v3/kv/put", {"key": "aw==", "value": "YQ=="}) is not None

    def serving(self, seconds: float = PATIENCE) -> bool:
        """Whether the coordination takes writes within so many seconds, at each of them."""
        return all(wait_until(partial(self.accepts_writes, name), seconds) for name in self.names)

    def leader(self) -> str | None:
        return next((name for name, port in self.clients.items() if leads(port, self.client_tls)), None)

    def await_leader(self) -> str:
        found: list[str] = []

        def has_found() -> bool:
            found.extend(filter(None, [self.leader()]))
            return bool(found)

        self.until(has_found)
        return found[0]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()


class Balancers(Cluster):
    """Daemons with a member each, or all of one etcd whose addresses are `etcd`. None runs before its `start`.

    `extra`: what the configuration of each has beside the rest. Their admin token is that of `write_token`, and
    otherwise each generates one. A subclass changes `configuration`, and the `options` of `Daemon`.
    """

    def __init__(
        self,
        folder: Path,
        names: Sequence[str] = NAMES,
        *,
        extra: Extra | None = None,
        etcd: Sequence[str] = (),
        environ: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(folder, names)
        if etcd:
            self.clients = dict.fromkeys(names, urlsplit(etcd[0]).port or 0)
        self.daemons: dict[str, Daemon] = {}
        self._etcd = [*etcd]
        self._extra = extra
        self._environ = environ

    # ---- their processes

    def configuration(self, name: str) -> dict[str, Any]:
        text = configuration(name, self.peers, self.clients[name], self.folder / name / "data")
        if self._etcd:
            text["coordination"] = {"etcd": {"endpoints": self._etcd, "name": name}}
        if file := self.token_file(name):
            text["admin"] = {"bind": "127.0.0.1:0", "token_file": str(file)}
        return merged(text, self._extra(name) if self._extra else {})

    def options(self, name: str) -> dict[str, Any]:
        return {"environ": self._environ}

    def start(self, name: str) -> Daemon:
        """Start one, for the first time or after its end; its data is as it left it."""
        (self.folder / name).mkdir(exist_ok=True)
        self.daemons[name] = Daemon(self.configuration(name), self.folder / name, **self.options(name))
        return self.daemons[name]

    def start_all(self) -> None:
        try:
            for name in self.names:
                self.start(name)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        for daemon in self.daemons.values():
            if daemon.process.poll() is None:
                daemon.process.terminate()
        for daemon in self.daemons.values():
            with suppress(subprocess.TimeoutExpired):
                daemon.process.wait(STOP_SECONDS)
            daemon.kill()

    def said(self) -> str:
        return "\n".join(f"---- {name}\n{daemon.stderr}" for name, daemon in self.daemons.items())

    def events(self, name: str) -> list[dict[str, Any]]:
        """The events of one name that the balancers and their members have logged so far."""
        return [event for daemon in self.daemons.values() for event in daemon.events(name)]

    # ---- their admin addresses

    def token_file(self, name: str) -> Path | None:
        file = self.folder / _TOKEN_FILE
        return file if file.exists() else None

    def admin_token(self, name: str) -> str:
        file = self.token_file(name)
        return file.read_text().strip() if file else self.daemons[name].token or ""

    def admin_url(self, name: str) -> str:
        return self.daemons[name].admin

    def admin(self, name: str, path: str) -> tuple[int, str]:
        return get(self.admin_url(name) + path, self.admin_token(name))

    def shown(self, name: str, path: str) -> Any:
        """The JSON at /api/v1/`path`, or None after an error."""
        status, text = self.admin(name, f"/api/v1/{path}")
        return json.loads(text) if status == 200 else None

    def kinds(self, name: str) -> set[str]:
        """The kinds of its problems."""
        return {each["kind"] for each in self.shown(name, "status")["problems"]}

    def running(self, name: str) -> list[str]:
        """The balancers that this one sees."""
        rows = (self.shown(name, "cluster/balancers") or {}).get("balancers", ())
        return [row["name"] for row in rows if row["state"] in ("ready", "not_ready")]

    def until_running(self, names: Iterable[str] = ()) -> None:
        """Wait until each of them sees exactly these balancers; by default, all."""
        expected = list(names or self.names)
        self.until(lambda: all(self.running(name) == expected for name in expected))

    def until_ready(self, name: str) -> None:
        self.until(lambda: self.admin(name, "/readyz")[0] == 200)

    def words_for(self, name: str) -> list[str]:
        """The options that send a command to this balancer."""
        file = self.token_file(name)
        return ["--admin", self.admin_url(name), *(("--token-file", str(file)) if file else ())]

    def command(self, *words: str, at: str = "n1", stdin: str = "") -> subprocess.CompletedProcess[str]:
        line = [sys.executable, "-m", "balancer", *words, *self.words_for(at)]
        return subprocess.run(line, cwd=self.folder, input=stdin, capture_output=True, text=True, timeout=2 * PATIENCE)

    def done(self, *words: str, at: str = "n1") -> str:
        """Run a command that must succeed, and return its output."""
        result = self.command(*words, at=at)
        assert result.returncode == 0, result.stdout + result.stderr + self.said()
        return result.stdout + result.stderr


class Three(Balancers):
    """All serve when the constructor returns; the coordination may need a moment more: see `serving`."""

    def __init__(self, folder: Path, **settings: Any) -> None:
        super().__init__(folder, **settings)
        self.start_all()
