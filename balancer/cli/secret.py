"""`balancer secret`: store, list and remove the files that a configuration names as `cluster:NAME`."""

from itertools import batched

import click
import msgspec

from balancer.admin.secrets import CHANGE_BYTES, CHANGE_NAMES, PATH, SecretList, SecretsChange
from balancer.cli.cluster.guesses import HintingGroup
from balancer.cli.decision_options import message_option
from balancer.cli.running_daemon import RefusedError, RunningDaemon, print_notes, with_daemon, with_daemon_to_read
from balancer.cli.shared_config import dry_run_option, exit_unless_done, follow_push, force_option
from balancer.cli.terminal import print_plain_table, printable
from balancer.config.model.config import NAME, NAME_RULE, SCHEME
from balancer.credentials.token_prefix import has_cluster_token

_ANSWER_WITHIN = 60.0  # seconds; the daemon answers slowly while it reloads a large configuration
_NO_SECRETS = "this daemon has no secrets, because it has no `coordination`"


@click.group("secret", cls=HintingGroup)
def command() -> None:
    """Store certificates, keys and other files in the cluster, encrypted.

    The configuration names one as `cluster:NAME`, in place of the path of a file.
    """


@command.command("put")
@click.argument("words", nargs=-1, required=True, metavar="NAME FILE [NAME FILE]...")
@message_option
@dry_run_option
@force_option
@with_daemon
def put(daemon: RunningDaemon, words: tuple[str, ...], message: str, dry_run: bool, force: bool) -> None:
    """Store FILE as NAME, and reload the balancers that use secrets. FILE can be - for standard input.

    Give a new certificate and its new key in one command, because each must fit the other. Replacing a valid
    certificate by an expired one, or by one for other hosts, needs --force.
    First each balancer checks them. Then they reload one at a time. If one fails, all roll back. Ctrl-C rolls back too.
    Exit status: 0 done; 1 refused, rolled back, or stored but not seen in use everywhere; 2 no daemon reached.
    """
    if len(words) % 2:
        raise click.UsageError("give a NAME and a FILE, such as: balancer secret put site.key ./site.key")
    pairs = list(batched(words, 2, strict=True))
    names = _valid([name for name, _ in pairs])
    contents = dict(zip(names, (_content_of(file) for _, file in pairs), strict=True))
    if sum(map(len, contents.values())) > CHANGE_BYTES:
        raise click.ClickException(f"the files have more than {CHANGE_BYTES // 1024} KiB; use several commands")
    _change(daemon, SecretsChange(put=contents, dry_run=dry_run, force=force), message)


@command.command("remove")
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@message_option
@dry_run_option
@with_daemon
def remove(daemon: RunningDaemon, names: tuple[str, ...], message: str, dry_run: bool) -> None:
    """Delete secrets from the cluster and from the balancers. A balancer that serves with one of them refuses.

    Exit status: 0 done; 1 refused, rolled back, or stored but not seen in use everywhere; 2 no daemon reached.
    """
    _change(daemon, SecretsChange(remove=tuple(_valid(list(names))), dry_run=dry_run), message)


@command.command("list")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON list instead of a table.")
@with_daemon_to_read
def list_secrets(daemon: RunningDaemon, as_json: bool) -> None:
    """List the secrets with their size and last change. No command shows their content."""
    found = msgspec.json.decode(_ask(daemon), type=SecretList)
    print_notes([printable(found.note)] if found.note else [])
    if as_json:
        click.echo(msgspec.json.encode(found.secrets))
    elif not found.secrets:
        click.echo("there are no secrets; `balancer secret put NAME FILE` stores one")
    else:
        rows = [[each.name, str(each.version), f"{each.size:,}", each.time, each.author] for each in found.secrets]
        print_plain_table(["name", "version", "bytes", "time", "author"], rows)


def _valid(words: list[str]) -> list[str]:
    names = [word.removeprefix(SCHEME) for word in words]
    if len(names) > CHANGE_NAMES:
        raise click.UsageError(f"one command takes at most {CHANGE_NAMES} secrets")
    for name in names:
        if not NAME.fullmatch(name):
            raise click.UsageError(f"{name!r} is no name of a secret; {NAME_RULE}")
        if names.count(name) > 1:
            raise click.UsageError(f"{name} is given twice")
    return names


def _content_of(file: str) -> bytes:
    try:
        with click.open_file(file, "rb") as opened:
            content: bytes = opened.read(CHANGE_BYTES + 1)
    except OSError as error:
        raise click.ClickException(f"{file}: {error.strerror}") from None
    if len(content) > CHANGE_BYTES:
        raise click.ClickException(f"{file}: is larger than {CHANGE_BYTES // 1024} KiB, the limit of a secret")
    if not content:  # a program that has failed in a pipe must not end all bans or logins
        raise click.ClickException(f"{file}: is empty; for a list without entries, write a comment into it")
    if has_cluster_token(content.decode("latin-1")):
        raise click.ClickException(f"{file}: has a cluster token, which must not be sent; copy it to each machine")
    return content


def _ask(daemon: RunningDaemon, method: str = "GET", change: SecretsChange | None = None, message: str = "") -> bytes:
    try:
        return daemon.ask(PATH, method, change, timeout=_ANSWER_WITHIN, message=message).body
    except RefusedError as error:
        if str(error).startswith("unknown path"):
            raise RefusedError(_NO_SECRETS) from None
        raise


def _change(daemon: RunningDaemon, change: SecretsChange, message: str) -> None:
    exit_unless_done(follow_push(daemon, lambda: _ask(daemon, "POST", change, message), "balancer secret list"))
