"""Tells `balancer stop` which process to signal. The admin API itself cannot stop the daemon."""

import os
from collections.abc import Callable

from balancer.admin.api import Paths, json_response, reading
from balancer.config.model import Config
from balancer.daemon.workers.shutdown import longest
from balancer.python_process import pid_namespace
from balancer.transport.api.http_server import Request, Response


def process_paths(config: Callable[[], Config], is_stopping: Callable[[], bool]) -> Paths:
    keeper = os.getppid()  # read now, because the keeper may end before its supervisor
    namespace = pid_namespace()

    async def answer(_request: Request) -> Response:
        return json_response(
            {"pid": keeper, "namespace": namespace, "stopping": is_stopping(), "stop_seconds": longest(config())}
        )

    return {"/api/v1/process": reading(answer)}
