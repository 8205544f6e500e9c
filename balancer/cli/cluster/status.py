"""`balancer cluster status`: show the state of each member, and whether the cluster can write."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import click
import msgspec
from rich.markup import escape
from rich.table import Table

from balancer import lazy_imports
from balancer.cli.cluster.client import NOT_REACHED, REFUSED, in_words, with_client
from balancer.cli.cluster.member_health import (
    as_reachable,
    local_only,
    outdated,
    problems,
    slow_disks,
    states_of,
    unasked,
    without_majority,
)
from balancer.cli.terminal import print_table, printable, table_console
from balancer.client.coordination import Coordination
from balancer.client.endpoints import LEARNER_REFUSES
from balancer.client.errors import OutcomeUnknownError, RefusedError
from balancer.client.etcd_versions import Program
from balancer.client.login import WITHOUT_USER
from balancer.client.members import ServerStatus
from balancer.clock import monotonic
from balancer.cluster.procedures import REFOUND
from balancer.cluster.reports import StoreUsage, remedy_when_full, shares
from balancer.cluster.store.errors import Code, CoordinationError
from balancer.cluster.store.refusals import NO_SPACE
from balancer.cluster.store.responses import Member, PeerStatesResponse
from balancer.cluster.tolerance import Tolerance, tolerance_of

WRITE_WITHIN = 7.0  # as long as a member waits for the result of a request
PUBLISH_WITHIN = 2.0
_ASK_AGAIN = 0.25
YOUNG = 50  # with more log entries than this, all members have had time to publish their addresses
_NOT_BEGUN = (
    "A member does not answer before it has founded or joined its cluster. `balancer status` on its machine shows what "
    "it waits for."
)
_NO_MAJORITY = (
    "No majority of the voters answers here. Start the missing ones, or repair the network to them. If they are lost "
    f"for ever, {REFOUND}."
)


class Findings(NamedTuple):
    """`trouble` is why the cluster cannot write, or "". `missing` has a line for each member that does not take part.
    `skipped` are the members about which nothing is known. `notes` do not affect the exit status. `tolerance` is None
    if it is not known.
    """

    found: list[ServerStatus]
    members: list[Member]
    trouble: str
    missing: list[str]
    skipped: list[str]
    exit_status: int
    notes: Sequence[str] = ()
    tolerance: Tolerance | None = None


@click.command("status")
@click.option("--json", "as_json", is_flag=True, help="Print one line of JSON per endpoint.")
@click.option(
    "--wait",
    type=click.IntRange(0, 86_400),
    default=0,
    metavar="SECONDS",
    help="Ask again for this long, until the exit status would be 0.",
)
@with_client
async def status(client: Coordination, as_json: bool, wait: int) -> int:
    """Show each member: its version, role and term, how much of its log is applied, and its consensus engine.

    Further lines show what the store holds, and how many machines may fail. Only voters that work and all reach each
    other count for this.

    The command asks the endpoints, and the other members at their client addresses. The last line reports whether the
    cluster can write, because the answer of a single member does not show this. Exit status: 0 the cluster can write,
    all members take part, and as many machines may fail as their number suggests; 1 one of these is not true;
    2 no endpoint answered. With --wait and a manual membership, only the voters count for that number, so that
    `members promote` can follow.
    """
    if wait:
        lazy_imports.finish()
    deadline = monotonic() + wait
    while True:
        findings = await examine(client, accepts_learners=wait > 0)
        if not findings.exit_status or monotonic() >= deadline:
            break
        await asyncio.sleep(_ASK_AGAIN)
    found, members, trouble, missing, skipped, exit_status, notes, tolerance = findings
    programs = await client.programs(one.url for one in found if one.status is not None)
    old = outdated(programs)
    names = {member.ID: member.name for member in members if member.name}
    usage = await _store(client, found, programs)
    if as_json:
        shared: dict[str, object] = {} if usage is None else {"store": usage}
        shared["failure_tolerance"] = tolerance.failures if tolerance and tolerance.is_known else None
        for one in found:
            click.echo(msgspec.json.encode(_plain(one, names, programs) | (shared if one.status else {})))
    else:
        _show(found, names, programs)
        if usage is not None:
            click.echo("\n".join(_store_lines(usage, full=bool(_without_room(found)))))
        if skipped:
            click.echo(f"not asked, because only their own machines reach their client addresses: {', '.join(skipped)}")
    for problem in (*missing, *notes, *old):
        click.echo(problem, err=as_json)
    if tolerance is not None and (tolerance.is_low or not as_json):
        lines = (tolerance.summary(), *tolerance.causes(), *tolerance.remedies())
        click.echo("\n  ".join(lines), err=as_json)
    if trouble:
        click.echo(_verdict(trouble), err=as_json)
    elif not as_json and any(one.status is not None for one in found):
        click.echo("the cluster can read and write" + (", but not all members take part" if missing else ""))
    return exit_status


async def _store(client: Coordination, found: list[ServerStatus], programs: Mapping[str, Program]) -> StoreUsage | None:
    """Return the usage of the store, from the first member that reports it."""
    # Only a member that has found the store full says where its nodes are.
    for one in sorted(found, key=lambda one: not _without_room([one])):
        if (program := programs.get(one.url)) and program.balancer and (usage := await client.store_usage_at(one.url)):
            return usage
    return None


def _store_lines(usage: StoreUsage, *, full: bool) -> Iterator[str]:
    sizes = usage.keys_size, usage.nodes_size
    tree = f", {usage.nodes} nodes and {usage.sessions} ZooKeeper sessions" if usage.nodes or usage.sessions else ""
    yield f"the store has {usage.keys} keys{tree}, in {sum(sizes) / 2**20:.1f} of {usage.quota / 2**20:.0f} MiB"
    if full:
        yield f"it is full: {shares(*sizes)}. {remedy_when_full(*sizes)}"
        if usage.largest:
            yield f"most bytes of the nodes are in {printable(usage.largest)}"


def _verdict(trouble: str) -> str:
    """An etcd may tell its status and yet refuse the trial. Such a refusal says nothing about its health."""
    if trouble == WITHOUT_USER:
        return f"it is not known whether the cluster can write: {trouble}: --user and --password-file"
    if LEARNER_REFUSES in trouble:
        return f"it is not known whether the cluster can write: {trouble}; add a voter to --endpoints"
    return f"the cluster cannot write now: {trouble}"


async def examine(client: Coordination, *, accepts_learners: bool = False) -> Findings:
    """Try a read and a write, and ask each member for its state.

    With `accepts_learners`, a learner that takes part is no failure, if only an operator can give it its vote.
    """
    found = await client.status()
    silent = [one for one in found if one.status is None]
    if len(silent) == len(found):
        refused = any(isinstance(one.error, RefusedError) for one in found)
        hints = [_NOT_BEGUN] if any("no complete answer" in str(one.error) for one in found) else []
        return Findings(found, [], "", [], [], REFUSED if refused else NOT_REACHED, hints)
    trouble, members = await _agreed(client)
    trouble = trouble or await _write_failure(client)
    if not trouble and any(one.status is not None and not one.status.leader for one in found):
        found = await client.status()  # again, because the members have elected a leader since their first answers
    members = as_reachable(found, await _published(client, found, members))
    known = members or as_reachable(found, await _last_known(client))
    found += await client.status_at(unasked(found, known))
    trouble = _without_room(found) or trouble
    local = {member.ID: member.name for member in local_only(found, known)}
    survey = PeerStatesResponse()
    try:
        if known:
            survey = await client.survey()
    except CoordinationError as error:
        if local:  # otherwise only the links stay unknown, as at a proxy that passes only etcd's paths
            trouble = trouble or str(error)
    peers = [peer for peer in survey.peers if peer.ID in local]
    skipped = [name for number, name in local.items() if number not in {peer.ID for peer in peers}]
    away = {peer.ID: peer.problem for peer in survey.peers if peer.problem and peer.ID in survey.spares}
    missing = problems(found, members, peers if members else (), away)
    states = states_of(found, survey)
    notes = slow_disks(known, states)
    notes += [f"the unlisted learner {each.name} is away: {away[each.ID]}" for each in members if each.ID in away]
    if not members:
        notes += without_majority(known, peers)
        if survey.moved:
            notes.append(f"An address has changed: {printable(survey.moved)}.")
        elif any(peer.problem for peer in survey.peers):
            notes.append(_NO_MAJORITY)
    tolerance = None
    if members and not skipped:
        tolerance = tolerance_of(members, states, automatic=survey.automatic, spares=survey.spares)
    if trouble and tolerance is not None and tolerance.failures:
        tolerance = None  # a cluster that cannot write now promises nothing
    is_fragile = False
    if tolerance is not None:
        is_fragile = tolerance.is_low_among_voters if accepts_learners and not survey.automatic else tolerance.is_low
    has_failed = trouble or missing or silent or is_fragile
    return Findings(found, known, trouble, missing, skipped, REFUSED if has_failed else 0, notes, tolerance)


async def _write_failure(client: Coordination) -> str:
    """Return why a write fails, or "". A read is no proof, because it needs no disk."""
    try:
        async with asyncio.timeout(WRITE_WITHIN):
            await client.try_write()
    except TimeoutError, OutcomeUnknownError:
        return "no majority of the members has saved a trial write in time"
    except CoordinationError as error:
        return str(error)
    return ""


def _without_room(found: list[ServerStatus]) -> str:
    """Return the error of a member whose store is full, or "". A cluster with a full store still answers reads."""
    errors = (error for one in found if one.status is not None for error in one.status.errors)
    return next((error for error in errors if "NOSPACE" in error or error == NO_SPACE.message), "")


async def _agreed(client: Coordination) -> tuple[str, list[Member]]:
    """Try a linearizable read. Returns the error if it fails. Otherwise returns "" and the members of the cluster.

    The list of members comes from the member that answered the read. Other members could give a wrong list: a removed
    member still lists itself, but it cannot answer a linearizable read.
    """
    try:
        await client.get("balancer/status")
    except CoordinationError as error:
        # The cluster checks the permission for a read only after its members have reached consensus. So this error also
        # shows that the cluster works.
        if error.code is not Code.PERMISSION_DENIED:
            return str(error), []
    try:
        return "", [*await client.members()]
    except CoordinationError as error:
        return str(error), []


async def _last_known(client: Coordination) -> list[Member]:
    """Without a leader, return the list of one member. It may be old, so it says whom to ask, not who was removed."""
    if any(one.status is not None and one.status.leader for one in await client.status()):
        return []
    try:
        return [*await client.members()]
    except CoordinationError:  # the failed read is reported already
        return []


async def _published(client: Coordination, found: list[ServerStatus], members: list[Member]) -> list[Member]:
    """Wait until all members have published their client addresses, and return the new list of members.

    Members publish their addresses just after the cluster is founded. So this function waits only in a new cluster. It
    waits at most PUBLISH_WITHIN seconds, because a member never publishes an address that is only local.
    """
    newest = max((one.status.raftIndex for one in found if one.status is not None), default=0)
    until = monotonic() + PUBLISH_WITHIN
    while newest < YOUNG and monotonic() < until and any(member.name and not member.clientURLs for member in members):
        await asyncio.sleep(0.1)
        try:
            members = [*await client.members()]
        except CoordinationError:
            break
    return members


def _plain(one: ServerStatus, names: Mapping[int, str], programs: Mapping[str, Program]) -> dict[str, object]:
    if one.status is None:
        return {"url": one.url, "error": str(one.error)}
    status = one.status
    return {
        "url": one.url,
        "cluster_id": status.header.cluster_id,
        "member_id": status.header.member_id,
        "name": names.get(status.header.member_id, ""),
        "role": _role(one),
        "leader": status.leader,
        "version": status.version,
        "balancer": programs.get(one.url, Program()).balancer,
        "term": status.raftTerm,
        "index": status.raftIndex,
        "applied": status.raftAppliedIndex,
        "revision": status.header.revision,
        "size": status.dbSize,
        "errors": status.errors,
        "engine": _engine(one, programs),
    }


def _engine(one: ServerStatus, programs: Mapping[str, Program]) -> str:
    """Return the consensus engine of a server, or "" if the server did not report its program."""
    return programs[one.url].engine if one.url in programs else ""


def _role(one: ServerStatus) -> str:
    assert one.status is not None
    if one.status.leader == one.status.header.member_id:
        return "leader"
    if one.status.isLearner:
        return "learner"
    return "follower" if one.status.leader else "no leader"


def _show(found: list[ServerStatus], names: Mapping[int, str], programs: Mapping[str, Program]) -> None:
    console = table_console()
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0))
    table.add_column("endpoint", style="bold")
    for heading in ("member", "version", "role"):
        table.add_column(heading)
    for heading in ("term", "index", "applied", "revision"):
        table.add_column(heading, justify="right")
    table.add_column("engine")
    for one in found:
        table.add_row(escape(one.url), *_cells(one, names, programs))
    print_table(console, table)
    for one in found:
        troubles = [*one.status.errors] if one.status else []
        if one.error is not None:
            troubles = [in_words(one.error, click.get_current_context()).message]
        for trouble in troubles:
            # The line begins with the address, so the message does not need to repeat it.
            trouble = trouble.removeprefix("cannot talk to ").removeprefix(f"{one.url}: ")
            console.print(f"  {escape(one.url)}: [red]{escape(trouble)}[/]", highlight=False, soft_wrap=True)


def _cells(one: ServerStatus, names: Mapping[int, str], programs: Mapping[str, Program]) -> list[str]:
    if one.status is None:
        return ["", "", "[red]refused[/]" if isinstance(one.error, RefusedError) else "[red]no answer[/]"]
    status = one.status
    role = _role(one)
    style = {"leader": "green", "no leader": "red"}.get(role)
    numbers = (status.raftTerm, status.raftIndex, status.raftAppliedIndex, status.header.revision)
    return [
        escape(names.get(status.header.member_id, f"{status.header.member_id:x}")),
        escape(programs.get(one.url, Program()).balancer or status.version),
        f"[{style}]{role}[/]" if style else role,
        *map(str, numbers),
        escape(_engine(one, programs)),
    ]
