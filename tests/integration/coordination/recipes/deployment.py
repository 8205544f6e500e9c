"""Runs the recipes in gunicorn, Celery and uvicorn, under steady load."""

import os
import signal
import subprocess
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx

from tests.integration.coordination.recipes.history import Sample, records
from tests.support.daemons.daemon import wait_until
from tests.support.network.ports import free_ports

PATIENCE = 90.0
GUNICORNS = {
    "sync-preload": "--preload",
    "threads": "--threads 2",
    "gevent": "--worker-class gevent",
    "gevent-preload": "--worker-class gevent --preload --config shop/early_gevent.py",
}
WRITERS = (*GUNICORNS, "celery")
_VISITORS = 3  # for each gunicorn; more than its workers, so that threads and greenlets share a client


class Deployment:
    """The programs in `folder`. They end with `stack`."""

    def __init__(self, stack: ExitStack, folder: Path, environ: Mapping[str, str]) -> None:
        self.folder = folder
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        self._stack = stack
        self._environ = dict(environ)
        self._stopping = threading.Event()
        self._threads = stack.enter_context(ThreadPoolExecutor(_VISITORS * len(GUNICORNS)))
        self._visitors: list[Future[None]] = []

    def start(self) -> None:
        broker_port, api_port, *ports = free_ports(2 + len(GUNICORNS))
        self._environ["CELERY_BROKER_URL"] = f"redis://127.0.0.1:{broker_port}"
        self._environ["SHOP_ADDRESS"] = f"127.0.0.1:{api_port}"
        self._stack.callback(self._stop_visitors)  # after the servers' end, which frees waiting visitors
        self.serve("redis", f"redis-server --bind 127.0.0.1 --port {broker_port}")
        self.serve("celery", "celery --app shop.worker worker --beat --pool prefork -c 3 --without-mingle")
        self.serve("uvicorn", f"uvicorn shop.api:app --workers 2 --host 127.0.0.1 --port {api_port}")
        self.serve("sharing", "python -m shop.sharing")
        subprocess.run(["python", "-m", "shop.wsgi"], cwd=self.folder, env=self._environ, check=True)
        for (name, options), port in zip(GUNICORNS.items(), ports, strict=True):
            self.serve(name, f"gunicorn shop.wsgi --workers 2 --bind 127.0.0.1:{port} {options}")
            for _ in range(_VISITORS):
                self._visitors.append(self._threads.submit(self._visit, name, port))

    def samples(self, lock: str) -> list[Sample]:
        return records(self.folder / f"{lock}.samples", Sample)

    def confirmed(self, writer: str) -> list[int]:
        return records(self.folder / f"{writer}.confirmed", int)

    def order(self, lock: str, mishap: str) -> int:
        """Let the next holder of `lock` suffer a mishap of `shop.work`. Returns its process id."""
        order = self.folder / f"{lock}.{mishap}"
        order.touch()
        self.until(lambda: not order.exists(), f"nobody took {order.name}")
        (taken,) = self.folder.glob(f"{order.name}.*")
        taken.unlink()
        return int(taken.suffix[1:])

    def until(self, condition: Callable[[], object], failure: str) -> None:
        if not wait_until(condition, PATIENCE):
            logs = (f"== {name}\n{self.log(name)[-1500:]}" for name in self.servers)
            raise AssertionError("\n".join([failure, *logs]))

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text()

    def serve(self, name: str, command: str) -> None:
        """No server gets a session of its own. Each would have the CPU share of a whole test, members included."""
        with (self.folder / f"{name}.log").open("wb") as log:
            server = subprocess.Popen(
                command.split(), cwd=self.folder, env=self._environ, stdout=log, stderr=log, process_group=0
            )
        self._stack.callback(server.wait)
        self._stack.callback(_kill_group, server.pid)
        self.servers[name] = server

    def _visit(self, name: str, port: int) -> None:
        with httpx.Client(timeout=PATIENCE, headers={"Connection": "close"}) as browser:
            while not self._stopping.wait(0.5):
                try:
                    response = browser.post(f"http://127.0.0.1:{port}/1")
                except httpx.TransportError:  # the server still starts, or the worker was killed
                    continue
                assert response.status_code in (200, 503), self.log(name)[-3000:]
                if response.status_code == 200:
                    with (self.folder / f"{name}.confirmed").open("a") as file:
                        file.write(f"{response.text}\n")

    def _stop_visitors(self) -> None:
        self._stopping.set()
        for visitor in self._visitors:
            visitor.result()


def _kill_group(pid: int) -> None:
    with suppress(ProcessLookupError):  # the test has stopped it
        os.killpg(pid, signal.SIGKILL)
