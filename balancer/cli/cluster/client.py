"""The common parts of the `balancer cluster` commands: a client of the cluster, and error messages."""

import asyncio
import functools
import math
import os
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any, Final

import click
import msgspec

from balancer.cli.cluster.access import (
    access_options,
    certified_user,
    client_of,
    endpoints_option,
    given_endpoints,
)
from balancer.client.addresses import ENDPOINTS
from balancer.client.coordination import Coordination
from balancer.client.endpoints import FindToken
from balancer.client.errors import NotReachedError, OutcomeUnknownError, RefusedError
from balancer.client.login import WITHOUT_USER
from balancer.cluster.store.errors import CoordinationError
from balancer.cluster.store.refusals import (
    CREDENTIAL_NEEDED,
    INVALID_USER_CHANGE,
    LOGIN_FAILED,
    NO_ROOT_ROLE,
    NO_ROOT_USER,
    PERMISSION_DENIED,
    PERMISSION_NOT_GRANTED,
    REGISTER_NEEDED,
    ROLE_EXISTS,
    ROLE_NOT_FOUND,
    ROLE_NOT_GRANTED,
    UNHEALTHY,
    USER_EXISTS,
    USER_NOT_FOUND,
)
from balancer.cluster.store.responses import KeyValue
lazy from balancer.cli.cluster.local_credential import LocalCredentials

REFUSED = click.ClickException.exit_code
NOT_REACHED = 2
OUTCOME_UNKNOWN = 3

_STATUS_SECONDS = 0.5
_UPDATE_EVERY = 60.0  # seconds between two updates of the list of members, which may change while a lock is held
_UPDATE_AGAIN = 1.0  # seconds until the next update if the last update has failed

_WITHOUT_CREDENTIAL: Final = (
    "permission denied: keys below /balancer/, backups, and changes of users and members need a credential. Run the "
    "command on the member's machine, with sudo or as the account that started its balancer. Or add --user root "
    "--password-file FILE, with the file of `admin.token_file`, or with what `balancer token` prints there"
)
_USER_ADVICE: Final = {
    NO_ROOT_USER.message: "create the user root first: balancer cluster user add root",
    NO_ROOT_ROLE.message: "give root its role first: balancer cluster user grant-role root root",
    USER_EXISTS.message: "to change its password: balancer cluster user passwd NAME",
    USER_NOT_FOUND.message: "`balancer cluster user list` shows all users",
    ROLE_EXISTS.message: "to give it further keys: balancer cluster role grant-permission ROLE TYPE KEY",
    ROLE_NOT_FOUND.message: "`balancer cluster role list` shows all roles, and `role add` adds one",
    ROLE_NOT_GRANTED.message: "`balancer cluster user get NAME` shows the roles of a user",
    PERMISSION_NOT_GRANTED.message: "give the keys as they were granted; `balancer cluster role get ROLE` shows them",
    INVALID_USER_CHANGE.message: (
        "the user root and its role are needed while calls need a user; `balancer cluster auth disable` ends this"
    ),
    PERMISSION_DENIED.message: (
        "the user has no role that allows this; users, roles and members can only be changed with the role root. "
        "`balancer cluster user get NAME` shows the roles of a user"
    ),
}


class _NotReachedError(click.ClickException):
    exit_code = NOT_REACHED


class _OutcomeUnknownError(click.ClickException):
    exit_code = OUTCOME_UNKNOWN


class Seconds(click.FloatRange):
    """A finite time. click's range would accept `inf` and `nan`."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        seconds: float = super().convert(value, param, ctx)
        if not math.isfinite(seconds):
            self.fail(f"{value} is not a number of seconds", param, ctx)
        return seconds


def with_client(
    function: Callable[..., Awaitable[int | None]],
    needs_credential: Callable[[Mapping[str, Any]], bool] = lambda _: False,
    *,
    repeats: bool = False,
) -> Callable[..., None]:
    """Turn a coroutine into a command with access options.

    The coroutine gets a client, and may return an exit status. `needs_credential` gets its parameters, and decides
    whether the client looks for the admin token of local members.
    With `repeats`, it also does so in a second attempt, if only the member knows that the keys are registrations.
    """

    @endpoints_option
    @access_options
    @click.pass_context
    @functools.wraps(function)
    def command(context: click.Context, /, *args: Any, **options: Any) -> None:
        options.pop("endpoints")

        async def run() -> int | None:
            if not needs_credential(options):
                try:
                    return await attempt(None)
                except RefusedError as error:
                    if not repeats or error.message != REGISTER_NEEDED.message:
                        raise
            return await attempt(LocalCredentials().token_for)

        async def attempt(admin_token: FindToken | None) -> int | None:
            async with client_of(context, admin_token=admin_token) as client:
                try:
                    return await function(client, *args, **options)
                except NotReachedError as error:
                    if leaderless := await without_leader(context):
                        raise _NotReachedError(f"{leaderless}\n({error})") from None
                    raise
                except OutcomeUnknownError:
                    if leaderless := await without_leader(context):
                        click.echo(leaderless, err=True)
                    raise

        try:
            code = asyncio.run(run())
        except CoordinationError as error:
            if isinstance(error, NotReachedError) and not given_endpoints(context, os.environ):
                hint = f"Set the address of the cluster with --endpoints URL,... or {ENDPOINTS}."
                raise _NotReachedError(f"{error}\n{hint}") from None
            raise in_words(error, context) from None
        context.exit(code or 0)

    return command


with_admin_client = functools.partial(with_client, needs_credential=lambda _: True)


@asynccontextmanager
async def updating_members(client: Coordination) -> AsyncIterator[None]:
    """Keep the client's list of members current. Otherwise, a lease would end if the member in --endpoints died."""

    async def update() -> None:
        while True:
            try:
                await client.sync()
                await asyncio.sleep(_UPDATE_EVERY)
            except CoordinationError:
                await asyncio.sleep(_UPDATE_AGAIN)

    task = asyncio.create_task(update())
    try:
        yield
    finally:
        task.cancel()
        await asyncio.wait([task])


async def without_leader(context: click.Context) -> str:
    """Return a message if members answer but the cluster has no leader, and otherwise ""."""
    async with client_of(context, timeout=_STATUS_SECONDS) as client:
        answers = [server for server in await client.status() if server.status is not None]
    if not answers or any(server.status.leader for server in answers if server.status is not None):
        return ""
    named = ", ".join(server.url for server in answers)
    return (
        f"the cluster has no leader now: {named} answers, but there is no majority of members, or an election is in "
        "progress; `balancer cluster status` shows what to do"
    )


def in_words(error: CoordinationError, context: click.Context) -> click.ClickException:
    if isinstance(error, OutcomeUnknownError):
        return _OutcomeUnknownError(f"{error}\nCheck whether the change was made before you repeat it.")
    if isinstance(error, NotReachedError):
        return _NotReachedError(str(error))
    if error.message == WITHOUT_USER:
        return click.ClickException(f"{error}: --user and --password-file.")
    if error.message == CREDENTIAL_NEEDED.message:
        return click.ClickException(_WITHOUT_CREDENTIAL)
    if error.message == UNHEALTHY.message:
        return click.ClickException(
            f"{error}: nothing was changed, because too few voters would answer afterwards to allow another change. "
            "`balancer cluster status` shows the members that are down or whose disks hang. Repair them, or remove "
            "them first."
        )
    if advice := _user_advice(error.message, certified_user(context)):
        return click.ClickException(f"{error}; {advice}")
    return click.ClickException(str(error))


def shown(text: bytes) -> str:
    """Return bytes as text for a terminal. The text has no control characters, because terminals would obey them."""
    return "".join(char if char.isprintable() else "?" for char in text.decode("utf-8", "replace"))


def as_json(kv: KeyValue, **more: object) -> bytes:
    """Return a key as a line of JSON, with the extra fields in `more`.

    Bytes that are not UTF-8 are written in base64.
    """
    found: dict[str, object] = dict(more)
    for name, data in (("key", kv.key), ("value", kv.value)):
        try:
            found[name] = data.decode()
        except UnicodeDecodeError:
            found[f"{name}_base64"] = data
    for name in ("create_revision", "mod_revision", "version", "lease"):
        found[name] = getattr(kv, name)
    return msgspec.json.encode(found)


def _user_advice(message: str, certified: str = "") -> str:
    """Return advice for an operator whose request was refused with `message`. Returns "" if the refusal does not
    concern users.

    `certified` is the user name in the operator's client certificate, if the operator uses no password. The cluster may
    not have a user with this name.
    """
    if message.startswith(LOGIN_FAILED.message):
        return "check --user, and the file of --password-file"
    if message == PERMISSION_DENIED.message and certified:
        name = shlex.quote(certified)
        return (
            f"the client certificate names the user {certified}, which does not exist or has no role that allows "
            f"this. With the role root: balancer cluster user get {name}, or user add {name} --no-password"
        )
    return _USER_ADVICE.get(message, "")
