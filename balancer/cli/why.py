"""`balancer why`: print the history of a recent request that failed, was repeated or was slow."""

import sys
from collections.abc import Iterator, Mapping, Sequence
from urllib.parse import urlencode

import click

from balancer.admin.kept_requests import RequestList
from balancer.admin.problems.causes import LIMITED
from balancer.cli.running_daemon import RefusedError, RunningDaemon, print_notes, with_daemon_to_read
from balancer.cli.terminal import printable
from balancer.errors import BAD_REQUEST, COMPLETED, OUTCOMES, POOL_FULL
from balancer.telemetry.failures import REFUSALS
from balancer.telemetry.request_record import (
    CACHE,
    FUNCTION,
    LOGIN,
    QUEUE,
    RATE_LIMIT,
    RESTART,
    UPLOAD,
    AttemptRecord,
    RequestRecord,
)

_WAITS = {
    LOGIN: "for the check of its login",
    RATE_LIMIT: "for a rate limit",
    CACHE: "for the cache",
    FUNCTION: "for the Python function",
    UPLOAD: "for its whole body",
    QUEUE: "in the queue for a free backend",
    RESTART: "for a backend to return",
}
_ALL_ARE_BAD = "If every request gets it, the pool may need `tls`, or the backend does not accept this Host."
_TIME_WIDTH = 10


@click.command("why")
@click.argument("request_id", default="", metavar="[REQUEST_ID]")
@click.option("--limit", type=click.IntRange(1, 1000), default=20, show_default=True, help="Most requests to show.")
@click.option("--client", default="", metavar="ADDRESS", help="Show only the requests from this IP address.")
@click.option("--local", is_flag=True, help="Do not ask the other balancers of the cluster.")
@click.option("--json", "as_json", is_flag=True, help="Print the daemon's answer as JSON.")
@with_daemon_to_read
def command(daemon: RunningDaemon, request_id: str, limit: int, client: str, *, local: bool, as_json: bool) -> None:
    """Show the life of a recent request: its waits, its attempts at backends, and how it ended. The daemon keeps
    requests that failed, were retried or were slow, and requests and connections that it refused.

    REQUEST_ID is the X-Request-Id, as in the access log and on error pages, or the id of a trace. Without it, the
    newest kept requests are listed. In a cluster, all balancers are asked, and each other one adds at most 200.

    Exit status: 0 shown, 1 unknown id or refused, 2 no daemon reached.
    """
    query = {"id": request_id, "limit": limit} | ({"client": client} if client else {})
    path = f"/api/v1/requests?{urlencode(query, errors='replace')}"
    try:
        answer = daemon.ask(path if local else f"{path}&cluster=1")
    except RefusedError as error:
        if error.code != "bad_query":
            raise
        if client and "unknown parameter" in str(error):
            raise RefusedError("the running daemon is too old for --client; run `balancer upgrade`") from None
        answer = daemon.ask(path)  # a daemon of the last release knows only its own requests
    found = daemon.decoded(answer, RequestList)
    print_notes(found.gaps)
    if as_json:
        sys.stdout.write(answer.body.decode())
        return
    if not found.requests:
        click.echo(f"no request {f'from {printable(client)} ' if client else ''}has failed, was repeated or was slow")
    elif request_id:
        click.echo("\n\n".join("\n".join(map(printable, life(each, found.meanings))) for each in found.requests))
    else:
        click.echo("\n".join(map(printable, [*_listed(found.requests), *_refusal_causes(found.requests)])))
    if found.total > len(found.requests):
        click.echo(f"\nthese are the newest {len(found.requests):,} of {found.total:,} requests; --limit shows more")


def _listed(records: Sequence[RequestRecord]) -> Iterator[str]:
    """Yield one line for each request. Ids are never cut or wrapped, because users copy them."""
    rows: list[tuple[str, ...]] = [("time (UTC)", "balancer", "id", "result", "took", "request")]
    for each in records:
        status = each.status if each.scheme or not each.protocol else 0  # TCP has no statuses
        result = f"{status or '-'} {each.kept_as if each.reason == COMPLETED.reason else each.reason}"
        time = f"{each.time:%m-%d %H:%M:%S}"
        rows.append((time, each.balancer, each.id, result, _span(each.duration_ms), _asked(each)))
    if not any(each.balancer for each in records):
        rows = [(time, *rest) for time, _, *rest in rows]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ("  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows)


def _asked(record: RequestRecord) -> str:
    if record.scheme:
        return f"{record.method} {record.host}{record.path} from {record.client}"
    if record.protocol:
        return f"TCP {record.host or record.listener} from {record.client}"
    request = f"{record.method} {record.path}".strip() or "connection"
    return f"{request} from {record.client}"


def _refusal_causes(records: Sequence[RequestRecord]) -> Iterator[str]:
    """Explain refusals in the list itself, because their clients get no id to ask for."""
    for reason in dict.fromkeys(each.reason for each in records if each.reason in REFUSALS):
        outcome = OUTCOMES[reason]
        yield ""
        yield f"{reason}: {outcome.cause}"
        yield from dict.fromkeys(f"    {each.refusal}" for each in records if each.reason == reason and each.refusal)
        if outcome.remedy:
            yield f"    -> {outcome.remedy}"


def life(record: RequestRecord, meanings: Mapping[str, str]) -> Iterator[str]:
    """Yield the lines about one request: what it was, and then its steps in the order of time."""
    place = f", at balancer {record.balancer}" if record.balancer else ""
    yield f"request {record.id}, {record.time:%Y-%m-%d %H:%M:%S}.{record.time.microsecond // 1000:03} UTC{place}"
    if record.scheme:
        yield f"{record.method} {record.scheme}://{record.host}{record.path} from {record.client} ({record.protocol})"
    elif not record.protocol:
        yield _asked(record)
    else:
        yield f"TCP connection from {record.client}" + (f" to {record.host}" if record.host else "")
    pool = f"{record.pool} as the fallback for {record.left_pool}" if record.left_pool else record.pool
    way = {"listener": record.listener, "route": record.route, "pool": pool, "cache": record.cache}
    yield ", ".join(f"{part} {name}" for part, name in way.items() if name)
    if record.concurrency_limit:
        yield f"held back in an overload: the limit of requests in flight was {record.concurrency_limit:,}"
    if record.removed_upgrade and record.attempts:
        yield f"the balancer removed `Upgrade: {record.removed_upgrade}`: {_upgrade_rule(record.removed_upgrade)}"
    if record.trace is not None:
        yield f"trace {record.trace.trace_id}"
    steps = [(each.at_ms, [f"waited {_span(each.duration_ms)} {_WAITS.get(each.kind, '')}"]) for each in record.waits]
    attempts = enumerate(record.attempts, start=1)
    steps += [(each.at_ms, _attempt(number, each, is_http=bool(record.scheme))) for number, each in attempts]
    if record.head_ms is not None:
        steps.append((record.head_ms, ["the stream began; the time after this does not count as a duration"]))
    steps.sort(key=lambda step: step[0])
    yield ""
    for at_ms, (first, *rest) in [*steps, (record.duration_ms, _ending(record, meanings))]:
        yield f"{_span(at_ms):>{_TIME_WIDTH}}  {first}"
        yield from (f"{'':{_TIME_WIDTH}}  {line}" for line in rest if line)


def _upgrade_rule(protocol: str) -> str:
    if protocol.lower() == "h2c":
        return "it is never passed on, and the request goes on without it"
    if protocol.lower() == "websocket":
        return "it needs GET, HTTP/1.1 and `Connection: upgrade`, also from a proxy in front"
    return "`upgrades` of the route must list the protocol, and the client must send `Connection: upgrade`"


def _attempt(number: int, attempt: AttemptRecord, *, is_http: bool) -> list[str]:
    address = "" if attempt.address == attempt.backend else f" ({attempt.address})"
    results = [f"status {attempt.status}" if is_http else "connected"] if attempt.status else []
    results += [] if attempt.reason == COMPLETED.reason else [attempt.reason]
    times = {"new connection": attempt.connect_ms, "first byte": attempt.first_byte_ms}
    return [
        f"attempt {number} at {attempt.backend}{address} in pool {attempt.pool}",
        f"{', '.join(results)} after {_span(attempt.duration_ms)}" + (f": {attempt.detail}" if attempt.detail else ""),
        ", ".join(f"{name} after {_span(time)}" for name, time in times.items() if time is not None),
        attempt.decision,
    ]


def _ending(record: RequestRecord, meanings: Mapping[str, str]) -> list[str]:
    got = f"the client got {record.status}" if record.status else "the client got no response"
    if record.grpc_status and record.status:
        got = f"the client got {record.grpc_status} of gRPC"
        got += f", which counts as {record.status}" if record.status >= 400 else ""
    if record.protocol and not record.scheme:
        got = "the connection ended"
    if record.reason != COMPLETED.reason:
        remedy = OUTCOMES[record.reason].remedy if record.reason in OUTCOMES else ""
        if record.concurrency_limit and remedy == POOL_FULL.remedy:  # the pool has no `max_connections`
            remedy = LIMITED.remedy
        if record.function_error:
            lines = record.function_error.splitlines()
            return [f"{got}: {record.reason}", *lines, "" if "`balancer why`" in remedy else remedy]
        if record.refusal and record.reason == BAD_REQUEST.reason:
            return [f"{got}: {record.reason}", record.refusal]
        if record.login:  # the exact cause replaces the general one, and the advice to run this command
            return [f"{got}: {record.reason}", f"because {record.login}", "" if "`balancer why`" in remedy else remedy]
        return [f"{got}: {record.reason}", meanings.get(record.reason, ""), record.refusal, remedy]
    if record.status < 400:
        return [got]
    if record.attempts and record.attempts[-1].status == record.status:
        is_unexplained = record.status == 400 and not record.grpc_status and not record.removed_upgrade
        hint = _ALL_ARE_BAD if is_unexplained else ""
        return [got, "This status is the answer of the application. Look into its log.", hint]
    if record.cache:
        return [got, "This status is an answer from the cache."]
    return [got, "The route answered itself, with its files or its fixed response."]


def _span(ms: float) -> str:
    return f"{ms:.1f} ms" if ms < 1000 else f"{ms / 1000:,.2f} s"
