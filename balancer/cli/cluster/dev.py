"""`balancer cluster dev`: a cluster of one real member on loopback, for development and tests.

Invariant: standard output belongs to the user's command, and the member serves until that command has ended.
"""

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import NamedTuple

import click

from balancer.cli.cluster.access import ACCESS_VARIABLES, given_endpoints
from balancer.cli.job.command import JobCommand
from balancer.cli.job.job import FAILED, Job, JobError
from balancer.cli.job.signals import SignalRelay
from balancer.cli.temporary_daemon import (
    LOOPBACK,
    START_SECONDS,
    Child,
    ChildError,
    announced_urls,
    base_settings,
    is_free,
    reserve_port,
)
from balancer.client.addresses import DEFAULT, ENDPOINTS
from balancer.client.coordination import Coordination
from balancer.cluster.store.errors import CoordinationError

_USUAL_PORT = int(DEFAULT.rpartition(":")[2])

# Commands do not search so deep for a runtime folder, so `balancer reload` still finds only the user's own daemon.
_CONFIGURATION = """\
{base}
runtime_dir: run
log: {{level: error}}
admin: {{bind: "127.0.0.1:0"}}
coordination:
  embedded:
    name: dev
    members: {{dev: "127.0.0.1:{peer_port}"}}
    client: "127.0.0.1:{port}"
    data_dir: data
"""


class _Member(NamedTuple):
    daemon: Child
    client_url: str
    admin_url: str


@click.command("dev", cls=JobCommand, short_help="Run a temporary cluster, for development and tests.")
@click.argument("words", metavar="[-- CMD...]", nargs=-1, type=click.UNPROCESSED)
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    help=f"Port for clients on {LOOPBACK}; 0 takes a free one. [default: {_USUAL_PORT}, or with CMD a free port]",
)
@click.pass_context
def dev(context: click.Context, words: tuple[str, ...], port: int | None) -> None:
    """Run a cluster of one member on loopback. It needs no configuration, and its data is removed at the end.

    Without CMD, it serves the address that clients use by default, until Ctrl-C.

    With CMD, as in `balancer cluster dev -- pytest`, it takes a free port, and CMD gets the address in
    BALANCER_ENDPOINTS. Signals are passed on to CMD. The cluster ends after CMD and all its processes, except daemons.

    Exit status: that of CMD (128 + N if signal N ended it), or 0 without CMD. 125 the cluster failed, 126 CMD cannot be
    run, 127 CMD does not exist.
    """
    if given_endpoints(context, {}):
        raise click.UsageError("`dev` starts its own cluster; leave out --endpoints, and choose a port with --port")
    if words:
        # The credentials are for another cluster, and this one would refuse them.
        environ = {name: value for name, value in os.environ.items() if name not in ACCESS_VARIABLES}
        job = Job(words, environ)
        work = SignalRelay(job).run(_run_job(job, port or 0))
    else:
        work = SignalRelay(None).run(_serve(_USUAL_PORT if port is None else port))
    try:
        context.exit(asyncio.run(work))
    except (ChildError, CoordinationError, OSError) as error:
        raise JobError(str(error), FAILED) from None


async def _run_job(job: Job, port: int) -> int:
    async with _running_member(port) as member:
        job.set_variable(ENDPOINTS, member.client_url)
        return await job.run()


async def _serve(port: int) -> int:
    async with _running_member(port) as member:
        click.echo(f"The cluster is ready at {member.client_url}")
        if port != _USUAL_PORT or os.environ.get(ENDPOINTS):
            click.echo(f"Clients need: export {ENDPOINTS}={member.client_url}")
        if foreign := sorted(ACCESS_VARIABLES & os.environ.keys()):
            click.echo(f"This cluster has neither TLS nor users, so clients need: unset {' '.join(foreign)}")
        click.echo(f"The dashboard shows its locks: {member.admin_url}/")
        click.echo(
            f"To change users, etcdctl logs in as root with the output of: balancer token --admin {member.admin_url}"
        )
        click.echo("Ctrl-C ends it, and removes its data.")
        try:
            status = await asyncio.to_thread(member.daemon.process.wait)
        except asyncio.CancelledError:  # a signal is the usual end
            return 0
        if status:
            raise ChildError(f"the cluster ended unexpectedly (exit code {status})")
        return 0


@asynccontextmanager
async def _running_member(port: int) -> AsyncIterator[_Member]:
    """Yield a member that has elected itself. The cleanup never awaits, so a further signal cannot cut it short."""
    # With another port in its place, clients would silently use the cluster that has this one.
    if not is_free(LOOPBACK, port):
        raise ChildError(
            f"port {port} of {LOOPBACK} cannot be bound; perhaps a cluster runs there already. Choose another port "
            "with --port, or let `balancer cluster dev -- CMD` take a free one"
        )
    with tempfile.TemporaryDirectory(prefix="balancer-dev-") as folder, reserve_port(LOOPBACK, 0) as peer:
        path = Path(folder, "dev.yaml")
        text = _CONFIGURATION.format(base=base_settings(), port=port, peer_port=peer.getsockname()[1])
        path.write_text(text, encoding="utf-8")
        with closing(Child("balancer", "run", str(path))) as daemon:
            urls = await asyncio.to_thread(announced_urls, daemon)
            async with Coordination(urls["coordination"], timeout=START_SECONDS, environ={}) as client:
                await client.get("ready")  # a linearizable read needs a leader
            yield _Member(daemon, urls["coordination"], urls["admin"])
