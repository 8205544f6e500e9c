"""`balancer stop` signals only a daemon of this machine."""

import subprocess

import pytest
from click.testing import CliRunner

from balancer.admin.api import json_response
from balancer.cli.main import main
from balancer.python_process import pid_namespace
from balancer.transport.api.http_server import Request, Response
from tests.support.daemons.admin_address import served


@pytest.mark.parametrize(("is_local", "reason"), [(False, "stop it there"), (True, "sees no `balancer run`")])
def test_another_program_with_that_process_id_gets_no_signal(is_local: bool, reason: str) -> None:
    namespace = pid_namespace() if is_local else "elsewhere"
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as bystander:

        async def api(_request: Request) -> Response:
            return json_response({"pid": bystander.pid, "namespace": namespace, "stopping": False, "stop_seconds": 1})

        with served(api) as url:
            result = CliRunner().invoke(main, ["stop", "--admin", url])
    assert (result.exit_code, reason in result.output, bystander.returncode) == (1, True, 0)
