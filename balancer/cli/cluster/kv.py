"""`balancer cluster kv`: read and change keys from a shell."""

import asyncio
import os
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any

import click

from balancer import lazy_imports
from balancer.cli.cluster.client import as_json, shown, with_client
from balancer.cli.job.job import KEY_VARIABLE, TOKEN_VARIABLE
from balancer.client.coordination import Coordination
from balancer.client.kv import Operation, created_at, delete, delete_prefix, prefix_range
from balancer.client.kv import put as put_request
from balancer.cluster.store.access_keys import looks_like_registration
from balancer.cluster.store.requests import RangeRequest
from balancer.cluster.store.responses import Event, EventType, TxnResponse

_json_option = click.option(
    "--json", "json", is_flag=True, help="Print one JSON object per line, with base64 for bytes that are not text."
)
_guarded_option = click.option(
    "--guarded",
    is_flag=True,
    help="Make the change only while the lock or leadership of this program is held (see `lock`). Else exit status 4.",
)
_OWN_KEYS = "/balancer/"


def _names_own_keys(options: Mapping[str, Any]) -> bool:
    return bool(options["key"].startswith(_OWN_KEYS))


def _covers_own_keys(options: Mapping[str, Any]) -> bool:
    return _names_own_keys(options) or (options["prefix"] and _OWN_KEYS.startswith(options["key"]))


def _may_register(options: Mapping[str, Any]) -> bool:
    """A key counts as a backend only if it was written with a credential, also before a pool names its prefix."""
    value = "HOST:0" if options["value"] is None else options["value"]  # standard input may have an address
    return _names_own_keys(options) or looks_like_registration(os.fsencode(options["key"]), os.fsencode(value))


_with_putter = partial(with_client, needs_credential=_may_register, repeats=True)
_with_writer = partial(with_client, needs_credential=_names_own_keys, repeats=True)  # `del --prefix ""` spares them
_with_reader = partial(with_client, needs_credential=_covers_own_keys)


class _NotHeldError(click.ClickException):
    exit_code = 4


@click.group("kv")
def kv() -> None:
    """Read, write and watch keys."""


@kv.command("get")
@click.argument("key")
@click.option("--prefix", is_flag=True, help="Print all keys that begin with KEY, one per line: key, tab, value.")
@click.option("--keys-only", is_flag=True, help="Print keys without their values.")
@click.option("--revision", type=click.IntRange(min=0), default=0, help="Read the state at this revision.")
@click.option("--serializable", is_flag=True, help="Read from one member. Needs no quorum, but may be out of date.")
@_json_option
@_with_reader
async def get(
    client: Coordination, key: str, prefix: bool, keys_only: bool, revision: int, serializable: bool, json: bool
) -> None:
    """Print the value of KEY unchanged, and a newline. The exit status is 1 if the key does not exist."""
    first, end = prefix_range(os.fsencode(key)) if prefix else (os.fsencode(key), b"")
    answer = await client.range(
        RangeRequest(first, end, revision=revision, serializable=serializable, keys_only=keys_only)
    )
    if not answer.kvs and not prefix:
        raise click.ClickException(f"there is no key {key!r}")
    for found in answer.kvs:
        parts = [found.key] if prefix or keys_only else []
        if not keys_only:
            parts.append(found.value)
        sys.stdout.buffer.write((as_json(found) if json else b"\t".join(parts)) + b"\n")


@kv.command("put")
@click.argument("key")
@click.argument("value", required=False)
@click.option(
    "--lease", metavar="ID", help="Delete the key when this lease ends. ID is decimal, or hexadecimal with 0x."
)
@_guarded_option
@_with_putter
async def put(client: Coordination, key: str, value: str | None, lease: str | None, guarded: bool) -> None:
    """Write VALUE to KEY. Without VALUE, standard input is written. Prints the revision."""
    data = sys.stdin.buffer.read() if value is None else os.fsencode(value)
    request = put_request(os.fsencode(key), data, lease=_lease_id(lease))
    if guarded:
        revision = (await _guarded(client, request)).header.revision
    else:
        revision = (await client.put(os.fsencode(key), data, lease=_lease_id(lease))).header.revision
    click.echo(f"revision {revision}")


@kv.command("del")
@click.argument("key")
@click.option("--prefix", is_flag=True, help="All keys that begin with KEY.")
@_guarded_option
@_with_writer
async def remove(client: Coordination, key: str, prefix: bool, guarded: bool) -> None:
    """Delete KEY. Prints the number of deleted keys."""
    name = os.fsencode(key)
    if guarded:
        answer = await _guarded(client, delete_prefix(name) if prefix else delete(name))
        deleted = sum(part.response_delete_range.deleted for part in answer.responses if part.response_delete_range)
    else:
        deleted = (await (client.delete_prefix(name) if prefix else client.delete(name))).deleted
    click.echo(f"deleted {deleted}")


@kv.command("watch")
@click.argument("key")
@click.option("--prefix", is_flag=True, help="All keys that begin with KEY.")
@click.option("--from", "start", type=click.IntRange(min=1), help="Start at this revision. [default: now]")
@_json_option
@_with_reader
async def watch(client: Coordination, key: str, prefix: bool, start: int | None, json: bool) -> None:
    """Print each change of KEY until Ctrl-C: PUT or DELETE, the key and the value, separated by tabs.

    After a lost connection, it continues without a gap.
    """
    lazy_imports.finish()
    with suppress(asyncio.CancelledError):  # the user pressed Ctrl-C
        async with client.watch(os.fsencode(key), prefix=prefix, start_revision=start or 0) as changes:
            async for event in changes:
                sys.stdout.buffer.write(_line(event, json=json))
                sys.stdout.buffer.flush()


def _line(event: Event, *, json: bool) -> bytes:
    if json:
        return as_json(event.kv, event=event.type.name) + b"\n"
    value = [event.kv.value] if event.type is EventType.PUT else []
    return b"\t".join([event.type.name.encode(), event.kv.key, *value]) + b"\n"


def _lease_id(text: str | None) -> int:
    if text is None:
        return 0
    try:
        return int(text, 0)
    except ValueError:
        raise click.UsageError(f"--lease {text!r} is not a number; write it in decimal, or as 0x1f") from None


async def _guarded(client: Coordination, request: Operation) -> TxnResponse:
    """Make a change, but only if the lock from `balancer cluster lock` or `elect` is still held."""
    try:
        guard = created_at(os.environb[KEY_VARIABLE.encode()], int(os.environ[TOKEN_VARIABLE]))
    except KeyError, ValueError:
        raise click.UsageError(
            f"--guarded needs {KEY_VARIABLE} and {TOKEN_VARIABLE}: use `balancer cluster lock NAME -- CMD`"
        ) from None
    answer = await client.txn([guard], then=[request])
    if not answer.succeeded:
        raise _NotHeldError(f"{shown(guard.key)} is not held any more, so nothing was changed")
    return answer
