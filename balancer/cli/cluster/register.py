"""`balancer cluster register`: keep a backend in a pool while this command runs."""

import asyncio
import os

import click

from balancer.cli.cluster.access import variables_of
from balancer.cli.cluster.client import Seconds, updating_members, with_admin_client
from balancer.cli.job.command import JobCommand
from balancer.cli.job.job import Job
from balancer.cli.job.signals import SignalRelay
from balancer.client.coordination import Coordination
from balancer.fleet.registered.registrations import backend_of


def _key(context: click.Context, argument: click.Parameter, key: str) -> bytes:
    if not key or key.endswith("/"):
        raise click.BadParameter("the backend's name is missing; write, for example, /services/api/app-1")
    return os.fsencode(key)


def _address(context: click.Context, argument: click.Parameter, address: str) -> bytes:
    value = os.fsencode(address)
    try:
        backend_of("backend", value)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    return value


@click.command("register", cls=JobCommand, short_help="Keep a backend in a pool.")
@click.argument("key", callback=_key)
@click.argument("address", callback=_address)
@click.argument("words", metavar="[-- CMD...]", nargs=-1, type=click.UNPROCESSED)
@click.option(
    "--ttl",
    type=Seconds(min=1),
    default=10.0,
    show_default=True,
    help="Seconds after which the backend leaves the pool if this process dies or is cut off.",
)
@with_admin_client
async def register(client: Coordination, key: bytes, address: bytes, words: tuple[str, ...], ttl: float) -> int:
    """Keep a backend in a pool while any process of CMD runs. Without CMD, keep it there until a signal arrives.

    KEY is the pool's `backends_from.prefix` plus a name. ADDRESS is HOST:PORT, or JSON such as `{"address":
    "10.0.0.5:8080", "weight": 2}`. A lost key is restored. CMD also starts and goes on while the cluster is down.
    Signals are passed on to CMD, which must not become a daemon. On a member's machine, root needs no credential.
    Others need the right `register`.

    Exit status: that of CMD (128 + N after signal N), or 1 the cluster refused, 126 CMD cannot be run, 127 CMD does not
    exist.
    """
    environ = os.environ | variables_of(click.get_current_context())
    job = Job(words, environ) if words else None

    async def stay_registered() -> int:
        async with client.register(key, address, ttl=ttl):
            if job is None:
                return await asyncio.Future[int]()  # until a signal cancels it
            return await job.run()

    async with updating_members(client):
        return await SignalRelay(job).run(stay_registered())
