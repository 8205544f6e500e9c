"""Configuration process: reads and checks the configuration for the supervisor.

Each line on standard input is a question. For an empty line, the process reads the configuration file and checks it as
`balancer check` does. Any other line has `Sources` in JSON. It asks for the same, or with `replacements`, for TLS
files, error pages and files with passwords. A supervisor of 0.10.0 asks for those with a plain list.

The process writes each result to standard output: the length in 4 bytes, then a `loader_messages.Answer` as msgpack.
The process ends when its input ends.
"""

import gc
import os
from functools import partial
from typing import BinaryIO

import msgspec
from msgspec.structs import replace

from balancer.config.excerpt.loading import load_again
from balancer.config.model.config import SCHEME, Config, RootPaths
from balancer.daemon.loading.config_file import UnusableFileError, included_in, load_texts, read_config
from balancer.daemon.loading.file_checks import check_named_files
from balancer.daemon.loading.file_contents import read_replaced
from balancer.daemon.loading.loader_messages import (
    LENGTH,
    Answer,
    BadConfig,
    GoodConfig,
    Replacements,
    Sources,
)
from balancer.daemon.loading.path_origins import as_user_of
from balancer.daemon.loading.tls_files import TlsFiles
from balancer.daemon.loading.worker_files import FilesError, read_files
from balancer.daemon.privileges.privileges import PrivilegeError
from balancer.daemon.processes.exit_codes import OK
from balancer.daemon.processes.process_setup import ignore_signals
from balancer.errors import ConfigError

_WANTED: msgspec.json.Decoder[Sources | list[TlsFiles | str]] = msgspec.json.Decoder(Sources | list[TlsFiles | str])
_ONLY_FILES = Sources()


def read(path: str, sources: Sources = _ONLY_FILES) -> Answer:
    """Return the configuration at `path` with the contents of its files, or a BadConfig with all problems."""
    check = partial(check_named_files, folders_in_use=sources.folders_in_use)
    load = partial(load_again, memo=sources.memo)
    try:
        if sources.texts is None:
            loaded = read_config(path, check, lambda *_: sources.shared, load)
        else:
            loaded = load_texts(sources.texts, path, check, load)
        with as_user_of(loaded.config):
            files = read_files(loaded.config)
    except ConfigError as error:
        # The log and the status show only the first problems, so errors must come before warnings.
        errors_first = sorted(error.problems, key=lambda problem: problem.warning)
        return BadConfig(tuple(str(problem) for problem in errors_first))
    except (UnusableFileError, PrivilegeError) as error:
        return BadConfig((str(error),))
    except FilesError as error:  # a file was removed or changed after `check_named_files` had checked it
        return BadConfig(tuple(str(error).splitlines()))
    tolerated = [each for each in loaded.warnings if each.tolerated] + [each.problem for each in loaded.missing_secrets]
    if mistakes := [each for each in tolerated if each.file == SCHEME + sources.pushed]:
        return BadConfig(tuple(str(replace(each, warning=False)) for each in mistakes))
    warnings = tuple(str(problem) for problem in loaded.warnings)
    return GoodConfig(loaded.config, warnings, files, loaded.disabled, included_in(loaded), loaded.texts, loaded.memo)


def _read_replaced(question: Replacements) -> Answer:
    paths = question.root_paths
    group = None if paths.user is None else str(question.group)
    try:
        with as_user_of(Config(user=paths.user, group=group, root_paths=paths, listeners=(), routes=(), pools=())):
            return read_replaced(question.wanted)
    except PrivilegeError as error:
        return BadConfig((str(error),))


def serve(path: str, questions: BinaryIO, answers: BinaryIO) -> None:
    """Write an answer for every line of `questions`, until the input ends."""
    for question in questions:
        gc.disable()  # nearly all objects of a file live until the answer
        wanted = _WANTED.decode(question) if question.strip() else _ONLY_FILES
        if not isinstance(wanted, Sources):
            wanted = Sources(replacements=Replacements(wanted, os.getgid(), RootPaths()))
        answer = read(path, wanted) if wanted.replacements is None else _read_replaced(wanted.replacements)
        message = msgspec.msgpack.encode(answer)
        answers.write(len(message).to_bytes(LENGTH, "little") + message)
        answers.flush()
        del answer  # otherwise the collector would visit the whole configuration
        gc.enable()
        # A full collection would cost more than a short list of bans.
        gc.collect(2 if wanted.replacements is None else 0)


def main(path: str) -> int:
    """Answer questions until the input ends. The supervisor, not a terminal, decides when this process ends."""
    ignore_signals()
    with open(0, "rb") as questions, open(os.dup(1), "wb") as answers:
        # If a library prints something, the text must not get into the answers. So it goes to standard error.
        os.dup2(2, 1)
        serve(path, questions, answers)
    return OK
