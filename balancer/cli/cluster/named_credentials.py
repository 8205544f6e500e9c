"""The rights and the revocations of a credential, for the two commands that make client certificates."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import click

from balancer.admin import revocations, token_rotation
from balancer.cli.local_daemons import LocalDaemons
from balancer.cli.running_daemon import RefusedError, RunningDaemon, daemon_at, print_notes
from balancer.credentials.rights import NamedCredential, Right


def _rights(_context: click.Context, _option: click.Parameter, values: Sequence[str]) -> frozenset[Right]:
    words = [word.strip() for value in values for word in value.split(",")]
    for word in words:
        if word not in Right:
            raise click.BadParameter(f"there is no right {word!r}; choose from {', '.join(Right)}")
    return frozenset(map(Right, words))


may_option = click.option(
    "--may",
    "rights",
    metavar="RIGHT,...",
    multiple=True,
    callback=_rights,
    help="Further rights: status, register, deploy, push or admin. With push or admin, the program can run code on all "
    "balancers.",
)


def described(credential: NamedCredential) -> str:
    further = f", and may {', '.join(sorted(credential.rights))}" if credential.rights else ""
    return f"{credential.name} has locks, elections and the keys of programs{further}"


@contextmanager
def balancer_of(config: str | None, url: str | None, token_file: Path | None) -> Iterator[RunningDaemon]:
    """Yield the daemon at `url`, or else the one that runs with `config`, or else the usual one."""
    if url is None and config is not None:
        url = LocalDaemons.of_this_account().url_of_file(config)
    with daemon_at(url, token_file, intent="change") as daemon:
        yield daemon


def known_revocations(config: str, url: str | None, token_file: Path | None) -> dict[str, frozenset[str]]:
    """A new certificate must list those of its name. It can also be made before the cluster runs."""
    try:
        with balancer_of(config, url, token_file) as daemon:
            return daemon.decoded(daemon.ask(revocations.PATH), revocations.RevocationList).revoked
    except click.ClickException:
        print_notes(
            ["no balancer has listed the revoked names; if this name is one of them, its new files are refused"]
        )
        return {}


def revoke(daemon: RunningDaemon, name: str, fingerprints: Sequence[str]) -> None:
    """`fingerprints` are those of the token of the cluster that the user means, if that is known."""
    if fingerprints:
        state = daemon.decoded(daemon.ask(token_rotation.PATH), token_rotation.RotationState)
        if set(state.tokens).isdisjoint(fingerprints):
            raise RefusedError(f"{daemon.url} does not have this cluster's token; name a balancer with --admin")
    answer = daemon.ask(revocations.PATH, "POST", revocations.Revoke(name), good=(200, 404))
    if answer.status == 404:
        raise RefusedError(f"{daemon.url} has no cluster, or its release cannot revoke; if so, upgrade all balancers")
    if unconfirmed := daemon.decoded(answer, revocations.Revoked).unconfirmed:
        raise RefusedError(
            f"the cluster has stored the revocation of {name}, but these have not confirmed it: "
            f"{', '.join(unconfirmed)}. A balancer that is down or cut off applies it when it returns. A balancer of "
            "an older release accepts the certificates until it is upgraded"
        )
    click.echo(f"All balancers now refuse the certificates of {name} that were made so far.")
