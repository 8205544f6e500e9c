"""A pipeline on a machine of its own controls three balancers with named credentials. Each has its own network."""

import asyncio
import base64
import contextlib
import os
import re
import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path

import pytest

from balancer.credentials.cluster_token import read_token
from tests.integration.coordination.real_machines import (
    PATIENCE,
    SITE_NAME,
    Capture,
    Machine,
    eventually,
    prepared_machines,
)
from tests.integration.coordination.real_network import DESK, Namespaces
from tests.support.network.certificates import issued
from tests.support.running.polling import until

pytestmark = [
    pytest.mark.real_part("ip"),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can give each machine a network of its own"),
]

ADMIN_PORT = 9901
SITE = """\
listeners:
  web:
    bind: 0.0.0.0:443
    tls: {{cert: "cluster:site.pem", key: "cluster:site.key"}}
    pool: app
pools:
  app: {{backends: ["{backend}"]{more}}}
"""


def steps_of_readme() -> list[str]:
    readme = (Path(__file__).parents[3] / "README.md").read_text()
    assert f'`admin: {{bind: "0.0.0.0:{ADMIN_PORT}"}}`' in readme
    return [block for block in re.findall(r"(?s)```sh\n(.*?)```", readme) if "ci.env" in block]


class Pipeline:
    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.environ: dict[str, str] = {}

    async def get_credentials(self, at: Machine, script: str) -> None:
        (at.etc / "machine.yaml").symlink_to("balancer.yaml")
        status, output = await at.shell(script)
        assert status == 0, output
        shutil.copytree(at.etc / "ci", self.machine.etc / "ci")
        exports = Path(shutil.copy(at.etc / "ci.env", self.machine.etc)).read_text().splitlines()
        self.environ = dict(shlex.split(line)[1].split("=", 1) for line in exports)

    async def must(self, *words: str) -> str:
        status, output = await self.machine.run(*words, **self.environ)
        assert status == 0, f"balancer {' '.join(words)}\n{output}"
        return output

    async def refused(self, *words: str) -> str:
        status, output = await self.machine.run(*words, **self.environ)
        assert status == 1, f"balancer {' '.join(words)}\n{output}"
        return output


async def backend(stack: contextlib.AsyncExitStack, network: Namespaces, page: bytes) -> str:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%b" % (len(page), page))

    host = network.peer(DESK).host
    server = await asyncio.start_server(answer, host, 0)
    stack.callback(server.close)
    return f"{host}:{server.sockets[0].getsockname()[1]}"


async def start(balancers: Sequence[Machine]) -> None:
    for machine in balancers:
        file = machine.etc / "balancer.yaml"
        text = file.read_text().replace("token_file:", "client: 0.0.0.0:2379, token_file:")
        file.write_text(f'{text}workers: 1\nadmin: {{bind: "0.0.0.0:{ADMIN_PORT}"}}\n')
        machine.start()
    for machine in balancers:
        await until(machine.has_started, PATIENCE, pause=0.1)
    await balancers[0].must("cluster", "status", "--wait", f"{PATIENCE:.0f}")


async def until_all_serve(balancers: Sequence[Machine], page: bytes) -> None:
    async def all_serve() -> bool:
        return [await machine.page() for machine in balancers] == [page] * len(balancers)

    await eventually(all_serve)


async def plain_get(machine: Machine, path: str, token: str = "") -> int:
    reader, writer = await asyncio.open_connection(machine.ip, ADMIN_PORT)
    with contextlib.closing(writer):
        writer.write(f"GET {path} HTTP/1.0\r\nHost: {machine.ip}\r\nAuthorization: Bearer {token}\r\n\r\n".encode())
        return int((await reader.read()).split()[1])


async def deploy_across_a_cut(ci: Pipeline, network: Namespaces, first: Machine, address: str) -> None:
    """The pipeline loses its way to the balancer that it talks to."""

    async def has_begun() -> bool:
        return " 50 %" in await first.must("status")

    links = [(ci.machine.name, first.name), (first.name, ci.machine.name)]
    steps = ("--steps", "50", "--step-time", "5s", "--step-timeout", "5s")
    async with asyncio.TaskGroup() as tasks:
        deploying = tasks.create_task(ci.must("deploy", "app", address, *steps))
        await eventually(has_begun)
        await network.cut(links)
    assert f"balancer {first.ip} does not answer, so the command goes on" in deploying.result()
    await network.mend(links)


async def run_pipeline(folder: Path) -> None:
    async with prepared_machines(folder, 4, listed=3) as (network, machines), contextlib.AsyncExitStack() as stack:
        first, *others = balancers = machines[:3]
        ci = Pipeline(machines[3])
        etc = ci.machine.etc
        token = read_token(str(etc / "cluster.token"))
        capture = stack.enter_context(contextlib.closing(Capture(network, ADMIN_PORT)))
        blue, green = [await backend(stack, network, page) for page in (b"blue", b"green")]
        await start(balancers)

        # The admin token goes over TLS, or nowhere.
        pair = issued(SITE_NAME)
        (etc / "site.pem").write_bytes(pair.cert)
        (etc / "site.key").write_bytes(pair.key)
        put = ("secret", "put", "site.pem", "site.pem", "site.key", "site.key")
        with_token = ("--token-file", "cluster.token", "--admin")
        assert "plain text" in await ci.refused(*put, *with_token, f"http://{first.ip}:{ADMIN_PORT}")
        assert "plain text" in await ci.refused(*put, "--admin", f"{first.ip}:{ADMIN_PORT}")
        await ci.must("history", *with_token, f"{first.ip}:{ADMIN_PORT}")
        (etc / "password").write_text("a long password")
        member = ("--endpoints", f"http://{first.ip}:2379")
        for words in (("status", "--user", "ci", "--password-file"), ("user", "add", "ci", "--new-password-file")):
            assert "a password in plain text" in await ci.refused("cluster", *words, "password", *member)
        for name in ("cluster.token", "balancer.yaml"):
            (etc / name).rename(etc / f"{name}.aside")

        on_balancer, on_pipeline = steps_of_readme()
        await ci.get_credentials(first, on_balancer)
        await ci.must(*put)
        (etc / "site.yaml").write_text(SITE.format(backend=green, more=""))
        await ci.must("config", "push", "site.yaml")
        await deploy_across_a_cut(ci, network, first, blue)
        await until_all_serve(balancers, b"blue")

        first.power_off()
        (etc / "site.yaml").write_text(SITE.format(backend=blue, more=", sticky: cookie"))  # as in the README
        status, output = await ci.machine.shell(on_pipeline.replace("10.0.1.7:8080", green))
        assert status == 0, output
        assert f"using https://{others[0].ip}:{ADMIN_PORT}" in output
        await until_all_serve(others, b"green")
        await ci.must("block", "203.0.113.7", "--for", "1h")
        decisions = (await ci.must("history")).splitlines()
        for what in ("secret put", "config push", blue, green, "203.0.113.7"):
            assert [line for line in decisions if what in line and " ci (root@" in line], decisions

        assert "lacks the right `admin`" in await ci.refused("reload")
        assert "admin" in await ci.refused("cluster", "snapshot", "save", "backup")
        assert not (etc / "backup").exists()
        _, output = await others[1].run("cluster", "credentials", "--revoke", "ci")
        assert f"have not confirmed it: {first.ip}." in output
        for machine in others:
            assert "ci was revoked" in await ci.refused("status", "--admin", f"{machine.ip}:{ADMIN_PORT}")

        assert await plain_get(others[0], "/readyz") == 200
        await until(lambda: b"GET /readyz" in capture.data, PATIENCE)
        key = (etc / "site.key").read_bytes()
        private = [key.splitlines()[1], base64.b64encode(key)[:80], b"/api/v1/", token.admin_tokens[0].encode()]
        assert [text for text in private if text in capture.data] == []
        print(f"{len(capture.data):,} bytes at the admin ports")

        assert [await plain_get(others[0], path, token.admin_tokens[0]) for path in ("/", "/metrics")] == [200, 200]
        plain = ("--token-file", "cluster.token.aside", "--admin", f"http://{others[0].ip}:{ADMIN_PORT}")
        await ci.must("history", *plain, "--plaintext")


@pytest.mark.timeout(400)
def test_a_pipeline_pushes_and_deploys_while_one_balancer_is_down(tmp_path: Path) -> None:
    asyncio.run(run_pipeline(tmp_path))
