"""`balancer cluster members`: show and change the members of the cluster."""

import asyncio

import click
import msgspec
from rich.markup import escape
from rich.table import Table

from balancer.cli.cluster.access import access_options, endpoints_option
from balancer.cli.cluster.client import Seconds, with_admin_client, with_client
from balancer.cli.cluster.guesses import HintingGroup
from balancer.cli.cluster.member_health import named
from balancer.cli.terminal import print_table, table_console
from balancer.client.coordination import Coordination
from balancer.clock import monotonic
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.refusals import UNHEALTHY
from balancer.cluster.store.responses import Member

AGREED_WITHIN = 3.0  # seconds; without a majority, the list of one member is still useful
CATCH_UP_WITHIN = 60.0  # seconds; enough for a full store at 40 Mbit/s
_PROMOTE_AGAIN = 0.5
_NOT_READY = ("has not caught up", "in sync with leader", UNHEALTHY.message)
"""Parts of the refusals for a learner that lags: ours, etcd's, and that for a majority which would need the learner."""


@click.group("members", cls=HintingGroup, invoke_without_command=True)
@click.option("--json", "as_json", is_flag=True, help="Print one line of JSON per member.")
@endpoints_option
@access_options
@click.pass_context
def members(context: click.Context, as_json: bool, endpoints: str | None) -> None:
    """Show the members of the cluster. The commands below add or remove a member, give it a vote, or make it the
    leader.

    Write a member as its name or its id. Make only one change at a time, and only while a majority of the voters is
    running.
    """
    if context.invoked_subcommand is None:
        context.invoke(show, as_json=as_json, endpoints=endpoints)


@click.command("show", hidden=True)
@click.option("--json", "as_json", is_flag=True)
@with_client
async def show(client: Coordination, as_json: bool) -> None:
    """Show the members."""
    try:
        async with asyncio.timeout(AGREED_WITHIN):
            found = await client.members(linearizable=True)
    except TimeoutError, CoordinationError:
        found = await client.members()
        click.echo("no majority has confirmed this list, so it may be old", err=True)
    if as_json:
        for member in found:
            click.echo(msgspec.json.encode(msgspec.to_builtins(member) | {"role": _role(member)}))
        return
    console = table_console()
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0))
    for heading in ("id", "name", "role", "peer addresses", "client addresses"):
        table.add_column(heading)
    for member in found:
        name = escape(member.name) or "[dim](not started)[/]"
        table.add_row(f"{member.ID:x}", name, _role(member), ", ".join(member.peerURLs), ", ".join(member.clientURLs))
    print_table(console, table)


@members.command("add")
@click.argument("peer_urls", metavar="PEER-URL...", nargs=-1, required=True)
@click.option(
    "--voter", is_flag=True, help="Give it a vote at once, before it has the log. It is safer to promote it later."
)
@with_admin_client
async def add(client: Coordination, peer_urls: tuple[str, ...], voter: bool) -> None:
    """Add a member that has the peer address PEER-URL. Start a balancer before this command, with `join: true`, but
    start an etcd after it.

    The new member is a learner: it gets the log, but has no vote. `promote` gives it a vote.
    """
    answer = await client.add_member(peer_urls, learner=not voter)
    number = f"{answer.member.ID:x}"
    # A new etcd member has no name here until it starts. A new balancer member is already running, so the cluster knows
    # its name.
    then = "it gets the log now" if answer.member.name else "start it now"
    click.echo(f"member {number} was added as a {'voter' if voter else 'learner'}: {then}")
    if not voter:
        click.echo(f"it has no vote until you run: balancer cluster members promote {number}")


@members.command("remove")
@click.argument("member")
@with_admin_client
async def remove(client: Coordination, member: str) -> None:
    """Remove MEMBER from the cluster permanently. It can return only as a new member, without its data."""
    found = await _find(client, member)
    programs = await client.programs()  # first, because a removed member ends
    has_token = any(program.trust == "token" for program in programs.values())
    listed = await _listed_address(client, found) if has_token else ""
    left = await client.remove_member(found.ID)
    click.echo(f"member {named(found)} was removed; {len(left.members)} left")
    if listed:
        click.echo(
            f"`members` lists {listed}, and new machines ask only the listed addresses. Unless a machine returns "
            "there, list a running one in its place in all files."
        )
    if has_token:
        click.echo(
            "Its machine still has the cluster token, and can join again. To lock it out, rotate the token: "
            "balancer cluster token FILE --rotate"
        )


async def _listed_address(client: Coordination, member: Member) -> str:
    """Return the member's address if an automatic membership lists it, else ""."""
    seeds = (await client.survey()).seeds
    return next((address for address in seeds if f"http://{address}" in member.peerURLs), "")


@members.command("promote")
@click.argument("member")
@click.option(
    "--timeout",
    type=Seconds(0, 86_400),
    default=CATCH_UP_WITHIN,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for the member to catch up. 0 tries once.",
)
@with_admin_client
async def promote(client: Coordination, member: str, timeout: float = CATCH_UP_WITHIN) -> None:
    """Wait until the learner MEMBER has caught up with the log, and give it a vote."""
    found = await _find(client, member)
    if not found.isLearner:
        raise click.ClickException(f"member {named(found)} already has a vote")
    deadline = monotonic() + timeout
    refusal = await _try_promotion(client, found)
    if refusal and timeout:
        click.echo(f"waiting up to {timeout:g} s for {named(found)} to catch up", err=True)
    while refusal and monotonic() < deadline:
        await asyncio.sleep(_PROMOTE_AGAIN)
        refusal = await _try_promotion(client, found)
    if refusal:
        raise click.ClickException(
            f"{named(found)} is still a learner: {refusal}. `balancer cluster status` shows whether it and the voters "
            "run and reach each other. Then repeat this command, if necessary with a longer --timeout."
        )
    click.echo(f"member {named(found)} has a vote now")


async def _try_promotion(client: Coordination, learner: Member) -> str:
    """Return a refusal that can end by itself, or "" if the learner has its vote."""
    try:
        await client.promote_member(learner.ID)
    except CoordinationError as error:
        if not any(words in error.message for words in _NOT_READY):
            raise
        return error.message
    return ""


@members.command("transfer")
@click.argument("member")
@with_client
async def transfer(client: Coordination, member: str) -> None:
    """Make MEMBER the leader, for example before you stop the present leader."""
    found = await _find(client, member)
    if found.isLearner:
        raise click.ClickException(f"member {named(found)} is a learner and cannot lead; promote it first")
    await client.transfer_leadership(found.ID)
    click.echo(f"member {named(found)} leads now")


async def _find(client: Coordination, text: str, *, linearizable: bool = False) -> Member:
    """Return the member whose name or id is `text`. The id may be written as the commands show it, or in decimal."""
    known = await client.members(linearizable=linearizable)
    for written in (lambda m: m.name, lambda m: f"{m.ID:x}", lambda m: str(m.ID)):
        found = [member for member in known if written(member) == text.lower() or written(member) == text]
        if len(found) == 1:
            return found[0]
        if found:
            raise click.ClickException(f"several members are named {text!r}; use the id")
    if not linearizable:  # the member that answered may lag, and the operator would take the refusal for a removal
        return await _find(client, text, linearizable=True)
    listed = ", ".join(named(member) for member in known)
    raise click.ClickException(f"there is no member {text!r}; there are: {listed}")


def _role(member: Member) -> str:
    return "learner" if member.isLearner else "voter"
