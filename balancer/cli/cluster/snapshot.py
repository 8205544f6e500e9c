"""`balancer cluster snapshot`: save the state of the cluster in a file, check such a file, and restore it."""

import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

import click
import msgspec

from balancer.cli.cluster.client import with_admin_client
from balancer.client.coordination import Coordination
from balancer.client.errors import NotReachedError
from balancer.clock import wall
from balancer.cluster.member.backups import Survivor, backup_of, count_nodes, read_survivor
from balancer.cluster.member.bootstrap_rules import decode_members
from balancer.cluster.member.restored_start import prepare, read_state
from balancer.cluster.storage.backup_file import Backup
from balancer.cluster.storage.disk import OsDisk
from balancer.cluster.storage.errors import CorruptError, DirectoryLockedError, IdentityError
from balancer.cluster.store.new_beginning import jump_to_clock
from balancer.cluster.store.state_machine import StateMachine
from balancer.config.model import Config, EmbeddedCluster
from balancer.daemon.admin.token_files import token_in
from balancer.daemon.loading.config_file import UnusableFileError, read_without_traffic
from balancer.daemon.privileges import privileges
from balancer.disk.atomic_file import replacing
from balancer.disk.text_encoding import EncodingError
from balancer.errors import BalancerError, ConfigError
from balancer.fleet.backup_tokens import fingerprints_in, unreadable_in
from balancer.fleet.token_watch import TokenWatch

_LOST = (
    "If a majority of the members is lost for ever, stop the member with the newest data (`balancer stop --member`), "
    "and save its data directory: balancer cluster snapshot save FILE --data-dir DIR"
)
_WRONG_CLOCK = (
    "warning: the clock of this machine is wrong, or another was at the backup or at an earlier restore. Fencing "
    "tokens may be lower than those of another restore. If `date` is wrong here, correct it, and repeat this command "
    "before you start the member."
)
_ADD_TOKEN = (
    "On each machine, add the backup's token to the token file as its second line, and repeat this command. When the "
    "cluster works, run `balancer cluster token FILE --finish`. If that token is lost, add --without-token to restore "
    "the other keys."
)
_STORE_AGAIN = "If no balancer has them any more, push the configurations and put the secrets again."
_CLOCK_SKEW = 60.0  # seconds by which the clocks of two machines may differ without a warning


@click.group("snapshot")
def snapshot() -> None:
    """Save all keys, nodes, leases and users of the cluster in a file, and found a new cluster from such a file.

    If a majority of the members is lost for ever, run `balancer stop --member` everywhere. Take
    the last backup, or run `save FILE --data-dir DIR` at the member with the newest data. Then, on each machine, move
    the data directory away, list only the machines that exist now in `members`, remove `join: true`, and run
    `restore FILE CONFIG` and `balancer upgrade`.
    """


@snapshot.command("save")
@click.argument("file", type=click.Path(dir_okay=False))
@click.option(
    "--data-dir",
    metavar="DIR",
    type=click.Path(exists=True, file_okay=False),
    help="Save the data of a stopped member instead. Use this only if a majority of the members is lost for ever.",
)
@with_admin_client
async def save(client: Coordination, file: str, data_dir: str | None) -> None:
    """Save the state of the cluster in FILE. It has every change that was confirmed before the command began.

    An existing FILE is replaced only when the new one is complete. FILE contains all keys, so only you may read it.
    """
    with _new_file(file) as new:
        if data_dir is None:
            try:
                async for part in client.backup():
                    new.write(part)
            except NotReachedError:
                click.echo(_LOST, err=True)
                raise
        else:
            survivor = _survivor_in(data_dir)
            for part in backup_of(survivor.machine, survivor.cluster_id, survivor.members):
                new.write(part)
        new.flush()
        size = new.tell()
        with _clear_errors():
            backup = _backup_in(file, new)
            content = _verified_content(backup)
    click.echo(f"saved {content} at revision {backup.summary.revision} in {file} ({_size(size)})")
    if data_dir is not None:
        click.echo(_certainty(survivor))
    click.echo(f"To restore it on each machine: balancer cluster snapshot restore {shlex.quote(str(file))} CONFIG")


@snapshot.command("status")
@click.argument("file", type=click.Path(exists=True, dir_okay=False))
@click.option("--json", "as_json", is_flag=True, help="Print one line of JSON.")
def status(file: str, as_json: bool) -> None:
    """Check the whole FILE, and show what is in it. Exit status: 0 it can be restored, 1 it is damaged."""
    with _clear_errors(), open(file, "rb") as opened:
        backup = _backup_in(file, opened)
        machine = read_state(backup)
        nodes = count_nodes(backup)
        size = os.fstat(opened.fileno()).st_size
    by_name = sorted(decode_members(backup.mark.membership.context), key=lambda member: member.name)
    members = [{"name": each.name, "address": each.address} for each in by_name]
    found = msgspec.to_builtins(backup.summary) | {
        "nodes": nodes,
        "sessions": len(machine.tree.sessions),
        "leases": len(machine.leases),
        "term": backup.mark.term,
        "index": backup.mark.index,
        "size": size,
        "cluster": f"{backup.cluster_id:x}",
        "members": members,
        "tokens": fingerprints_in(machine),
    }
    if as_json:
        click.echo(msgspec.json.encode(found))
        return
    click.echo(f"{file} is complete and can be restored.")
    for name, text in {
        "taken": backup.summary.time,
        "revision": str(backup.summary.revision),
        "keys": str(backup.summary.keys),
        **({"nodes": str(nodes), "sessions": str(len(machine.tree.sessions))} if machine.tree.zxid else {}),
        "leases": str(len(machine.leases)),
        "last entry": f"index {backup.mark.index} of term {backup.mark.term}",
        "size": _size(size),
        "cluster": f"{backup.cluster_id:x}, with {', '.join(each['name'] for each in members) or 'no members'}",
        **({"token": " and ".join(found["tokens"])} if found["tokens"] else {}),
        "written by": f"balancer {backup.summary.release}",
    }.items():
        click.echo(f"  {name:<12}{text}")


@snapshot.command("restore")
@click.argument("file", type=click.Path(exists=True, dir_okay=False))
@click.argument("config", type=click.Path(dir_okay=False))
@click.option(
    "--without-token",
    is_flag=True,
    help="Restore FILE although its cluster token is lost. What that token has signed or encrypted stays unreadable.",
)
def restore(file: str, config: str, without_token: bool) -> None:
    """Prepare a member for a new cluster that begins with the keys in FILE.

    CONFIG is the configuration file of the member. Its data directory must be empty. Run this command for each member
    in CONFIG with the same FILE, then start all of them. The new cluster begins when all members have been started.
    """
    with _clear_errors(), open(file, "rb") as opened:
        # Check FILE first: if the operator has swapped FILE and CONFIG, this gives the better error message.
        backup = _backup_in(file, opened)
        loaded = _loaded(config)
        embedded = _founder_in(loaded)
        if lack := _lack_of_token(read_state(backup), loaded, embedded):
            if not without_token:
                raise click.ClickException(f"{lack}. Nothing was restored. {_ADD_TOKEN}")
            click.echo(f"warning: {lack}. {_STORE_AGAIN}", err=True)
        _make_data_dir(loaded, embedded)
        try:
            backup = prepare(OsDisk(embedded.data_dir), embedded.name, opened)
        except IdentityError as error:
            raise click.ClickException(f"{embedded.data_dir}: {error}") from None
        content = _verified_content(backup)
    click.echo(f"{embedded.name} is prepared: {content} from {backup.summary.time}, in {embedded.data_dir}")
    now = wall()
    summary = backup.summary
    if now < summary.taken - _CLOCK_SKEW or jump_to_clock(summary.revision, summary.taken, now) is None:
        click.echo(_WRONG_CLOCK, err=True)
    click.echo("Revisions and fencing tokens jump to about 14 digits, so programs must store them in 64 bits.")
    others = [name for name in embedded.members if name != embedded.name]
    if others:
        click.echo("The cluster needs all of `members` to begin. If one is gone, delete it there, and repeat this.")
        click.echo(f"Restore the same file for {' and '.join(others)}, then start all members.")
    else:
        click.echo(f"Start it: balancer run {shlex.quote(str(config))}")
    click.echo("At a running balancer, `balancer upgrade` starts the member.")


# ---- files


@contextmanager
def _new_file(path: str) -> Iterator[BinaryIO]:
    """Open a new file. If the block ends without an error, this file replaces the file at `path`."""
    try:
        with replacing(path, durable=True) as file:
            yield file
    except OSError as error:
        raise click.ClickException(f"{path} was not saved: {error.strerror or error}") from None


def _backup_in(name: str, file: BinaryIO) -> Backup:
    return Backup(name, lambda offset, size: os.pread(file.fileno(), size, offset))


def _verified_content(backup: Backup) -> str:
    nodes = count_nodes(backup)
    return f"{backup.summary.keys} keys" + (f" and {nodes} nodes" if nodes else "")


def _size(size: int) -> str:
    return f"{size / 1024**2:.1f} MiB" if size >= 1024**2 else f"{size / 1024:.1f} KiB"


@contextmanager
def _clear_errors() -> Iterator[None]:
    """If the block raises an error about a file or a data directory, end the command with a readable message."""
    try:
        yield
    except DirectoryLockedError as error:
        raise click.ClickException(f"{error}; stop the member first, with `balancer stop --member`") from None
    except BalancerError as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        raise click.ClickException(f"{error.filename or 'the backup'}: {error.strerror or error}") from None


# ---- a stopped member


def _survivor_in(folder: str) -> Survivor:
    disk = OsDisk(folder)
    # A member creates the file `lock` when it starts. So if there is no such file, no member uses the directory. This
    # command must not create the file, because the member might lack the permission to open that file later.
    locked = (Path(folder) / "lock").exists()
    with _clear_errors():
        try:
            if locked:
                disk.lock()
            return read_survivor(disk)
        except CorruptError as error:
            raise click.ClickException(
                f"{folder}/{error.file} is damaged at byte {error.offset}: expected {error.expected}, found "
                f"{error.found}. Nothing was saved. Use the data directory of another member, or the last backup"
            ) from None
        finally:
            disk.unlock()


def _certainty(survivor: Survivor) -> str:
    """Describe the risk of continuing with only `survivor`: some changes may be lost, and unconfirmed changes may
    stay.
    """
    lines = ["The other members may have had later changes. These are lost."]
    if survivor.after_gap:
        lines.append(
            f"The log has a gap after entry {survivor.machine.applied_index}. The {survivor.after_gap} entries after "
            "the gap were left out, although they may have been confirmed."
        )
    if survivor.uncertain:
        lines.append(
            f"The last {survivor.uncertain} entries {'before the gap' if survivor.after_gap else 'of the log'} are "
            "included, although this member did not know whether they were confirmed."
        )
    if survivor.later_ballot:
        lines.append(
            f"This member got its last entry in term {survivor.later_ballot}, but the entry has an older term. Prefer "
            f"this backup to each backup with a term below {survivor.later_ballot} and an index up to "
            f"{survivor.machine.applied_index}."
        )
    if survivor.cut:
        lines.append(f"An unfinished write of {survivor.cut} bytes at the end of the log was left out.")
    return "\n".join(lines)


# ---- the configuration of a member


def _loaded(path: str) -> Config:
    try:
        return read_without_traffic(path)
    except ConfigError as error:
        raise click.ClickException("\n".join(map(str, error.problems))) from None
    except UnusableFileError as error:
        raise click.ClickException(str(error)) from None


def _founder_in(config: Config) -> EmbeddedCluster:
    embedded = None if config.coordination is None else config.coordination.embedded
    if embedded is None:
        raise click.ClickException("the configuration has no member: `coordination.embedded` is missing")
    address = embedded.members.get(embedded.name)
    if embedded.join and embedded.automatic and address not in embedded.seeds:
        raise click.ClickException(
            f"only the machines in `members` restore a backup, and this one ({address}) is not among them. Start it "
            "with an empty data directory, and it joins the restored cluster. Or add it to `members` on all machines"
        )
    if embedded.join:
        raise click.ClickException("a backup founds a new cluster: remove `join: true` from the configuration")
    return embedded


def _lack_of_token(state: StateMachine, config: Config, embedded: EmbeddedCluster) -> str:
    """Return why the tokens of this machine cannot open a backup, or ""."""
    own, needed = TokenWatch(embedded.token_file), fingerprints_in(state)
    if own.problem:
        raise click.ClickException(own.problem)
    try:
        unreadable = unreadable_in(state, own.signers(token_in(config.admin.token_file)))
    except EncodingError as error:
        raise click.ClickException(f"{config.admin.token_file}: {error}") from None
    lacking = [each for each in needed if each not in own.fingerprints]
    if not unreadable and (not needed or lacking != needed):
        return ""
    wanted = f"the cluster token {' or '.join(lacking)}" if lacking else "an earlier cluster token or admin token"
    if unreadable:
        wanted += f" for {' and '.join(unreadable)}"
    present = " and ".join(own.fingerprints) or "none"
    return f"the backup needs {wanted}, but the cluster token of this machine is {present}"


def _make_data_dir(config: Config, embedded: EmbeddedCluster) -> None:
    """If root runs the command, the process first changes to the user of the daemon, who must own the directory."""
    account = privileges.find_account(config.user, config.group)
    if account is not None and os.geteuid() == 0 and (account.uid, account.gid) != (0, os.getegid()):
        privileges.become(account)
    privileges.make_folder(embedded.data_dir)
