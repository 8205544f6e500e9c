"""`balancer config`: push, show, compare and roll back the configurations that the balancers of a cluster share."""

import difflib
import os
import re
import shlex
import signal
import stat
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode

import click
import msgspec

from balancer.admin.shared_config import (
    ANOTHER_PUSH,
    PATH,
    PUSH_PATH,
    TEXT_MAX,
    Conflict,
    Push,
    PushRequest,
    Shared,
    Version,
    base_in,
    with_base,
    without_base,
)
from balancer.cli.cluster.guesses import HintingGroup
from balancer.cli.decision_options import message_option
from balancer.cli.deployed_text import with_deployed
from balancer.cli.local_daemons import NoDaemonError
from balancer.cli.running_daemon import (
    REFUSED,
    RefusedError,
    RunningDaemon,
    daemon_options,
    for_same_daemon,
    print_notes,
    with_daemon,
    with_daemon_to_read,
)
from balancer.cli.terminal import printable
from balancer.config.model.config import NAME, NAME_RULE, SCHEME
from balancer.config.reading.include import form_problems
from balancer.disk.text_encoding import EncodingError, as_utf8, decoded

_LOOK_EVERY = 0.1  # seconds
_ANSWER_WITHIN = 60.0  # seconds; the daemon answers slowly while it reloads a large configuration
_REPEAT_WITHIN = 60.0  # seconds; the push of a dead balancer blocks others until its lease of 30 s has ended
_REPEAT_EVERY = 1.0
_STDIN = "-"
_ANY = "any"
_NUMBER = re.compile(r"[1-9][0-9]{0,17}")
_NO_CLUSTER = (
    "this daemon has no shared configurations, because it has no `coordination`. For its own file, use "
    "`balancer check`, or `balancer reload --dry-run`"
)

_words = click.argument("words", nargs=-1, metavar="[NAME] [VERSION]")
dry_run_option = click.option(
    "--dry-run", is_flag=True, help="Only let each balancer check it, and show what would change."
)
force_option = click.option(
    "--force",
    is_flag=True,
    help="Continue even if a pool loses its last usable backend, or a balancer cannot be asked.",
)


@click.group("config", cls=HintingGroup)
def command() -> None:
    """Change the configuration that the balancers of a cluster share.

    Each machine's file includes it with `include: [cluster:NAME]`. NAME can be left out if there is only one.
    For a machine's own file, use `balancer check` and `balancer reload`.
    """


@command.command("push")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path))
@click.option("--name", help="The name in `cluster:NAME`. Default: the file's name without its ending.")
@click.option(
    "--base",
    metavar="VERSION|any",
    help="The version that FILE is meant to replace. Default: the one that a comment in FILE names, or else any.",
)
@message_option
@dry_run_option
@force_option
@with_daemon
def push(
    daemon: RunningDaemon, file: Path, name: str | None, base: str | None, message: str, dry_run: bool, force: bool
) -> None:
    """Store FILE in the cluster, and reload all balancers with it. With --name, FILE can be - for standard input.

    First each balancer checks it. Then they reload one at a time. If one fails, all roll back. Ctrl-C rolls back too.
    The new version is noted in a comment in FILE, so that a later push cannot undo a colleague's by mistake.
    Exit status: 0 done; 1 refused, rolled back, or stored but not seen in use everywhere; 2 no daemon reached.
    """
    if base is not None and base != _ANY and not _NUMBER.fullmatch(base):
        raise click.UsageError(f"--base is a number from `balancer config history`, or {_ANY}")
    chosen = _name_for(file, name)
    text = _text_of(file)
    if problems := form_problems(text.encode(), str(file)):
        raise click.ClickException("\n".join(map(str, problems)))
    sent = text if base is None else without_base(text)
    request = PushRequest(name=chosen, text=sent, dry_run=dry_run, force=force, may_be_unused=name is not None)
    ended = _push(daemon, request, str(file), message, base=0 if base is None or base == _ANY else int(base))
    has_base = base_in(text, chosen) is not None
    if ended.stored and (has_base or base != _ANY):  # a pipeline's checkout stays clean
        is_recorded = _record_base(file, chosen, ended.stored)
        if has_base and not is_recorded:
            print_notes([f"the file cannot be updated, so its next push needs --base {ended.stored.number}"])
    if ended.conflict:
        click.echo(_way_out(ended.conflict, chosen, file), err=True)
    exit_unless_done(ended)


@command.command("rollback")
@_words
@message_option
@dry_run_option
@force_option
@with_daemon
def rollback(daemon: RunningDaemon, words: tuple[str, ...], message: str, dry_run: bool, force: bool) -> None:
    """Push an earlier version again, as a new version. Without VERSION, each rollback goes one version further back.

    If a deployment had replaced servers of that version, the new one names the deployed servers instead.
    Exit status: 0 done; 1 refused, rolled back, or stored but not seen in use everywhere; 2 no daemon reached.
    """
    name, (number,) = _parsed(words, 1)
    current = _fetch(daemon, name)
    base = 0 if number else current.number  # two colleagues who roll back at once must not go back two versions
    number = number or rollback_target(current)
    text = _with_ended_deployments(daemon, current, number)
    request = PushRequest(
        name=current.name, text=text, restores=number, dry_run=dry_run, force=force, may_be_unused=True
    )
    ended = _push(daemon, request, f"version {number}", message, base=base)
    if ended.summary.startswith("refused by"):
        print_notes([_way_to_edit(current, number)])
    exit_unless_done(ended)


def _with_ended_deployments(daemon: RunningDaemon, current: Shared, number: int) -> str:
    """Return the text of a version with the servers that were in use with it, or "" if it names these."""
    if not any(each.before for each in current.history):
        return ""
    target = _fetch(daemon, current.name, number)
    text = target.text
    for pool, each in target.ended_deployments().items():
        servers = f"{', '.join(each.deployed) or 'other servers'} in place of {', '.join(each.written) or 'its own'}"
        fact = printable(f"with version {number}, pool {pool} was deployed to {servers}")
        try:
            text = with_deployed(text, pool, each)
        except ValueError:
            if not any(word in text for word in (pool, *each.written)):  # the pool is from another file
                continue
            raise RefusedError(f"{fact}, so nothing was changed; {_way_to_edit(current, number)}") from None
        print_notes([f"{fact}, so the new version names the deployed servers"])
    return "" if text == target.text else text


def _way_to_edit(current: Shared, number: int) -> str:
    file = f"{current.name}.yaml"
    show = shlex.join(["balancer", "config", "show", current.name, str(number), *daemon_options()]) + f" > {file}"
    return f"to edit that version, run `{show}`. Then push {file} with --base {current.number}"


@command.command("show")
@_words
@with_daemon_to_read
def show(daemon: RunningDaemon, words: tuple[str, ...]) -> None:
    """Print a version, with a last comment that names it as the base of a push. The default is the current one."""
    name, (number,) = _parsed(words, 1)
    shared = _fetch(daemon, name, number)
    sys.stdout.write(with_base(shared.text, shared.name, shared.version))


@command.command("history")
@click.argument("name", required=False, default="")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON list instead of lines.")
@with_daemon_to_read
def history(daemon: RunningDaemon, name: str, as_json: bool) -> None:
    """List the last 20 versions. The last one is current."""
    shared = _fetch(daemon, name and _valid(name))
    if as_json:
        click.echo(msgspec.json.encode(shared.history))
        return
    width = len(str(shared.number))
    for version in shared.history:
        remarks = [f"rollback to {version.restores}"] if version.restores else []
        remarks += ["current"] if version.number == shared.number else []
        cells = (f"{version.number:>{width}}", version.time, version.digest[:12], version.author, ", ".join(remarks))
        click.echo(printable("  ".join(filter(None, (*cells, version.message)))))


@command.command("diff")
@click.argument("words", nargs=-1, metavar="[FILE | NAME] [VERSION [VERSION]]")
@click.option("--name", help="With FILE: the name in `cluster:NAME`. Default: the file's name without its ending.")
@with_daemon_to_read
def diff(daemon: RunningDaemon, words: tuple[str, ...], name: str | None) -> None:
    """Show how FILE differs from the current version, or from VERSION.

    Without FILE, compare two versions. The default is the last change. A note names each deployment in force.
    Exit status: 0 also if they differ.
    """
    if words and _is_file(words[0]):
        file = Path(words[0])
        name, (number,) = _parsed((_name_for(file, name), *words[1:]), 1)
        new_title, new_text = str(file), without_base(_text_of(file))
        old = _fetch(daemon, name, number) if number else _current_or_empty(daemon, name)
        _note_deployments(old)
    else:
        name, (first, second) = _parsed((name, *words) if name else words, 2)
        new = _fetch(daemon, name, second)
        new_title, new_text = _title(new), new.text
        _note_deployments(new)
        old = _fetch(daemon, new.name, first or _previous(new))
    lines = difflib.unified_diff(old.text.splitlines(), new_text.splitlines(), _title(old), new_title, lineterm="")
    for line in lines:
        click.echo("\t".join(map(printable, line.split("\t"))))


def _note_deployments(shared: Shared) -> None:
    for pool, each in shared.deployments.items():
        servers = f"{', '.join(each.deployed) or 'no server'} in place of {', '.join(each.written) or 'none'}"
        print_notes([printable(f"a deployment overrides the configuration in use: pool {pool} has {servers}")])


def _current_or_empty(daemon: RunningDaemon, name: str) -> Shared:
    """Before the first push, the whole file is new."""
    try:
        return _fetch(daemon, name)
    except RefusedError as error:
        if error.code != "not_found":
            raise
        print_notes([printable(str(error))])
        return Shared(name=name, number=0, text="", history=[])


def _is_file(word: str) -> bool:
    return word == _STDIN or os.path.isfile(word) or word.endswith((".yaml", ".yml")) or "/" in word


def _name_for(file: Path, name: str | None) -> str:
    if not name and str(file) == _STDIN:
        raise click.UsageError("standard input has no name; add --name NAME")
    return _valid(name or file.stem)


def _title(shared: Shared) -> str:
    return f"{SCHEME}{shared.name} version {shared.number}"


def _valid(name: str) -> str:
    name = name.removeprefix(SCHEME)
    if not NAME.fullmatch(name):
        raise click.UsageError(f"{name!r} is no name of a shared configuration; {NAME_RULE}")
    return name


def _parsed(words: tuple[str, ...], count: int) -> tuple[str, list[int]]:
    """Return the name or "", and `count` numbers of versions, with 0 for each that is left out."""
    is_number = [bool(_NUMBER.fullmatch(word)) for word in words]
    names = 1 if words and not is_number[0] else 0
    if len(words) - names > count or not all(is_number[names:]):
        raise click.UsageError("a version is a number from `balancer config history`, and follows the name")
    numbers = [int(word) for word in words[names:]]
    return _valid(words[0]) if names else "", numbers + [0] * (count - len(numbers))


def _previous(shared: Shared) -> int:
    earlier = [version.number for version in shared.history if version.number < shared.number]
    if not earlier:
        raise click.ClickException(f"{shared.name} has no version before {shared.number}")
    return earlier[-1]


def rollback_target(shared: Shared) -> int:
    """A rollback stands for the version that it has restored. So after 1, 2, 3 and a rollback to 2, the target is 1."""
    origin = shared.number
    for version in reversed(shared.history):
        if version.number == origin and version.restores:
            origin = version.restores
        elif version.number < origin and version.digest != shared.version.digest:
            return version.number
    raise click.ClickException(f"{shared.name} has no version before {origin}; see `balancer config history`")


def _record_base(file: Path, name: str, version: Version) -> bool:
    """Return False for a pipe or a read-only file. The file is edited in place, so its owner and links stay."""
    try:
        mode = 0 if str(file) == _STDIN else file.stat().st_mode
        if not stat.S_ISREG(mode) or not mode & stat.S_IWUSR:  # root could write it anyway
            return False
        with file.open("r+b") as opened:
            text = as_utf8(opened.read()).decode()  # read again, because it may have been edited during the push
            opened.seek(0)
            opened.write(with_base(text, name, version).encode())
            opened.truncate()
    except OSError, UnicodeDecodeError:
        return False
    return True


def _way_out(conflict: Conflict, name: str, file: Path) -> str:
    compared = f"{name} {conflict.base}" if conflict.base else shlex.join([str(file), "--name", name])
    command = " ".join(["balancer config diff", compared, *map(shlex.quote, daemon_options())])
    return printable(
        f"`{command}` shows the changes that this push could undo. "
        f"Add those that should stay to the file, and push it with --base {conflict.current}."
    )


def _text_of(file: Path) -> str:
    try:
        with click.open_file(file, "rb") as opened:
            data = opened.read(TEXT_MAX + 1)
        if len(data) > TEXT_MAX:
            raise click.ClickException(f"{file}: is larger than {TEXT_MAX // 1024} KiB; divide it into several names")
        return decoded(data)
    except OSError as error:
        raise click.ClickException(f"{file}: {error.strerror}") from None
    except EncodingError as error:
        raise click.ClickException(f"{file}:{error.line}:{error.column}: {error}") from None


def _ask(daemon: RunningDaemon, path: str, method: str = "GET", change: object = None, message: str = "") -> bytes:
    try:
        return daemon.ask(path, method, change, timeout=_ANSWER_WITHIN, message=message).body
    except RefusedError as error:
        if str(error).startswith("unknown path"):
            raise RefusedError(_NO_CLUSTER) from None
        raise


def _fetch(daemon: RunningDaemon, name: str, number: int = 0) -> Shared:
    shared = msgspec.json.decode(_ask(daemon, f"{PATH}?{urlencode({'name': name, 'version': number})}"), type=Shared)
    print_notes([printable(shared.note)] if shared.note else [])
    return shared


@contextmanager
def _deferred_ctrl_c() -> Iterator[list[int]]:
    """Collect the first Ctrl-C, which could otherwise end the command while its push goes on. The second ends it."""
    received: list[int] = []
    before = signal.getsignal(signal.SIGINT)

    def collect(number: int, _frame: object) -> None:
        received.append(number)
        signal.signal(signal.SIGINT, before)

    if before is signal.default_int_handler:  # a shell's background job ignores Ctrl-C
        signal.signal(signal.SIGINT, collect)
    try:
        yield received
    finally:
        signal.signal(signal.SIGINT, before)


def _push(daemon: RunningDaemon, request: PushRequest, source: str, message: str, *, base: int) -> Push:
    """`source` replaces `cluster:NAME` in the places of problems."""
    place = re.compile(rf"{SCHEME}{re.escape(request.name)}(?=:\d)")
    return follow_push(
        daemon,
        lambda: _ask(daemon, f"{PUSH_PATH}?base={base}", "POST", request, message),
        "balancer config history",
        lambda line: place.sub(lambda _: source, line),
    )


def follow_push(
    daemon: RunningDaemon, begin: Callable[[], bytes], listing: str, edit: Callable[[str], str] = str
) -> Push:
    """Print the progress until the push has ended. The command `listing` shows what is stored.

    If the balancer fails meanwhile, another one repeats the push. This is safe, because the first push has either
    rolled back, or stored the same text.
    """
    balancers_left = len(daemon.urls) - 1
    repeat_until = 0.0
    with _deferred_ctrl_c() as interrupts:
        while True:
            may_repeat = time.monotonic() < repeat_until
            try:
                push = _print_progress(daemon, begin(), listing, edit, interrupts)
            except NoDaemonError:
                if interrupts or not balancers_left or not _fail_over(daemon):
                    raise
                balancers_left -= 1
                repeat_until = time.monotonic() + _REPEAT_WITHIN
                continue
            except RefusedError as error:
                if interrupts or not may_repeat or error.code != "out_of_reach":
                    raise
            else:
                if interrupts or not may_repeat or not push.summary.startswith(ANOTHER_PUSH):
                    break
            time.sleep(_REPEAT_EVERY)
    click.echo(printable(push.summary), err=push.result != "done")
    return push


def _fail_over(daemon: RunningDaemon) -> bool:
    lost = daemon.url
    try:
        daemon.fail_over("/api/v1/status")
    except NoDaemonError, RefusedError:  # the caller reports the first failure, which says what became of the push
        return False
    print_notes([f"{lost} has failed during the push, so {daemon.url} repeats it as soon as the cluster allows"])
    return True


def _print_progress(
    daemon: RunningDaemon, first_answer: bytes, listing: str, edit: Callable[[str], str], interrupts: list[int]
) -> Push:
    push = msgspec.json.decode(first_answer, type=Push)
    printed = 0
    is_cancelled = False
    while push.result == "running":
        time.sleep(_LOOK_EVERY)
        if interrupts and not is_cancelled:
            is_cancelled = True
            _progress(daemon, push, listing, cancel=True)
            click.echo("interrupted; rolling back", err=True)
        push = _progress(daemon, push, listing)
        for line in push.lines[printed:]:
            is_for_one = " --local`" in line  # the command is for the balancer that the line names
            advice = line if is_for_one else for_same_daemon(line)
            click.echo(printable(edit(advice)))
        printed = len(push.lines)
    return push


def exit_unless_done(push: Push) -> None:
    if push.result != "done":
        sys.exit(REFUSED)


def _progress(daemon: RunningDaemon, push: Push, listing: str, *, cancel: bool = False) -> Push:
    path = f"{PUSH_PATH}?id={push.id}"
    try:
        answer = _ask(daemon, path, "DELETE", {}) if cancel else _ask(daemon, path)
    except NoDaemonError as error:
        outcome = f"Unless the version was stored, all balancers roll back; see `{listing}`"
        raise NoDaemonError(f"{error}\n{outcome}.") from None
    return msgspec.json.decode(answer, type=Push)
