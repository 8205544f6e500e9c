"""`balancer cluster locks`: list the locks and elections, and say how to free a stuck one."""

import json
import os
import shlex
from collections.abc import Iterator, Sequence

import click

from balancer.cli.cluster.access import written_options
from balancer.cli.cluster.client import shown, with_client
from balancer.cli.cluster.lock_queues import Queue, find_queues, lock_name
from balancer.cli.terminal import print_plain_table
from balancer.client.coordination import Coordination
from balancer.client.errors import RefusedError
from balancer.client.holder import Holder
from balancer.cluster.store.errors import Code
from balancer.cluster.store.responses import KeyValue
from balancer.cluster.store.users import OWN_PREFIX

_VALUE_MAX = 60  # characters of a leader's value in the table


@click.command("locks")
@click.argument("prefix", default="")
@click.option("--json", "as_json", is_flag=True, help="Print one line of JSON per lock, with all its waiters.")
@with_client
async def locks(client: Coordination, prefix: str, as_json: bool) -> None:
    """List the locks and elections, with their holders, fencing tokens and waiters.

    With PREFIX, list only those whose names begin with it. `sessions` shows the locks of ZooKeeper's clients.
    """
    try:
        queues = await find_queues(client, os.fsencode(prefix))
    except RefusedError as error:
        if error.code is not Code.PERMISSION_DENIED:
            raise
        raise click.ClickException(f"{error}; give a PREFIX whose keys this user may read") from None
    if as_json:
        for queue in queues:
            click.echo(_as_json(queue))
    elif queues:
        print_plain_table(("name", "holder", "token", "waiters", "key"), list(_rows(queues)))
        keys = [kv.key for queue in queues for kv in queue.holders]
        if any(key.startswith(OWN_PREFIX) for key in keys):
            click.echo(f"\nThe balancers manage the locks below {OWN_PREFIX.decode()} themselves. Leave these alone.")
        if others := [key for key in keys if not key.startswith(OWN_PREFIX)]:
            click.echo(_advice(others))
    elif prefix:
        click.echo(f"no lock or election begins with {shown(os.fsencode(prefix))}")
    else:
        click.echo("no locks or elections")


def _rows(queues: Sequence[Queue]) -> Iterator[tuple[str, ...]]:
    for queue in queues:
        for kv in queue.holders:
            holder = _holder(queue, kv)
            yield shown(queue.name), holder, str(kv.create_revision), str(len(queue.waiters)), _shell_word(kv.key)


def _holder(queue: Queue, kv: KeyValue) -> str:
    if lock_name(kv) != queue.name:
        return "another key below this name"
    value = shown(kv.value[: 4 * _VALUE_MAX])
    if len(value) > _VALUE_MAX:
        value = f"{value[:_VALUE_MAX]}..."
    return Holder.of(kv).process or value or "unknown"


def _advice(keys: Sequence[bytes]) -> str:
    """With several holders, the command has no key, so that nobody frees the wrong lock by copying it."""
    words = ["balancer", "cluster", *written_options(click.get_current_context()), "kv", "del"]
    if any(key.startswith(b"-") for key in keys):
        words.append("--")
    key = _shell_word(keys[0]) if len(keys) == 1 else "KEY"
    return (
        "\nTo free a stuck lock, stop its holder. If you cannot, delete the holder's key.\n"
        "The waiters keep their places, and the next one begins at once, even if the old holder still works:\n"
        f"  {shlex.join(words)} {key}"
    )


def _shell_word(key: bytes) -> str:
    text = key.decode("utf-8", "surrogateescape")
    if text.isprintable():
        return shlex.quote(text)
    return "$'" + "".join(f"\\x{byte:02x}" for byte in key) + "'"


def _as_json(queue: Queue) -> str:
    def described(kv: KeyValue) -> dict[str, object]:
        holder = Holder.of(kv)
        return {
            "key": _text(kv.key),
            "token": holder.token,
            "host": holder.host,
            "pid": holder.pid,
            "value": _text(kv.value),
        }

    fields = {
        "name": _text(queue.name),
        "holders": [described(kv) for kv in queue.holders],
        "waiters": [described(kv) for kv in queue.waiters],
    }
    return json.dumps(fields, separators=(",", ":"))  # unlike msgspec, it escapes all control characters


def _text(data: bytes) -> str:
    return data.decode("utf-8", "backslashreplace")
