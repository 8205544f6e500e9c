"""A Prometheus of its own for tests, with the files of config/monitoring: `with Prometheus(...) as prometheus: ...`."""

import json
import shutil
import subprocess
from pathlib import Path
from types import TracebackType
from typing import Any, Self
from urllib.parse import urlencode

from tests.support.daemons.daemon import wait_until
from tests.support.daemons.queries import PATIENCE, get
from tests.support.monitoring.monitoring_files import FOLDER
from tests.support.network.ports import free_ports
from tests.support.real_parts.programs import require_program


class Prometheus:
    """A running server that reads the metrics of `target` (HOST:PORT, or several with commas) every `seconds`."""

    def __init__(self, folder: Path, target: str, token_file: Path | None = None, seconds: int = 2) -> None:
        text = (FOLDER / "prometheus.yaml").read_text(encoding="utf-8")
        changes = {'["127.0.0.1:9901"]': json.dumps(target.split(",")), "15s": f"{seconds}s"}
        if token_file is not None:
            changes |= {"# authorization:": "authorization:", "/etc/prometheus/balancer.token": str(token_file)}
        for old, new in changes.items():
            assert old in text
            text = text.replace(old, new)
        (folder / "prometheus.yaml").write_text(text)
        shutil.copy(FOLDER / "alerts.yaml", folder)
        (self.port,) = free_ports(1)
        options = [
            f"--config.file={folder}/prometheus.yaml",
            f"--storage.tsdb.path={folder}/series",
            f"--web.listen-address=127.0.0.1:{self.port}",
            "--enable-feature=exemplar-storage",
        ]
        log = folder / "prometheus.log"
        with log.open("wb") as out:
            self._process = subprocess.Popen([require_program("prometheus"), *options], stdout=out, stderr=out)
        if not wait_until(lambda: "Server is ready" in log.read_text(), PATIENCE):
            self.close()
            raise AssertionError(log.read_text())

    def ask(self, path: str, parameters: dict[str, str] | None = None) -> Any:
        """The data in the answer to a path below /api/v1."""
        status, body = get(("127.0.0.1", self.port), f"/api/v1/{path}?{urlencode(parameters or {})}")
        assert status == 200, (parameters, body)
        return json.loads(body)["data"]

    def close(self) -> None:
        """End it."""
        self._process.kill()
        self._process.wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()
