"""Checks the files of Python functions.

Invariant: this process may become root, so it runs neither a file nor its interpreter.
"""

import os
import re
import symtable
from collections.abc import Iterator
from importlib.util import decode_source

from balancer.config.load import Loaded
from balancer.config.model import Function, Route
from balancer.config.model.function_fields import is_shown, stays_as_sent
from balancer.config.reading.source import Path
from balancer.config.schema.suggestions import did_you_mean
from balancer.daemon.loading.tls_checks import Finding, unreadable_because
from balancer.daemon.privileges.root_paths import rights_to_read
from balancer.daemon.secret_files import read_named

_HIDES_NAMES = re.compile(r"\bimport\s*\*|^def __getattr__\b|\bglobals\(\)", re.MULTILINE)
_READS_FIELD = re.compile(r"""\.headers(?:\.get\(|\[)\s*["']([\w-]+)["']""")


def _functions(loaded: Loaded) -> Iterator[tuple[Path, Function, Route]]:
    for route in loaded.config.routes:
        if route.python is not None:
            yield (*loaded.routes[route.name], "python"), route.python, route


def check_function_files(loaded: Loaded) -> Iterator[Finding]:
    for place, function, route in _functions(loaded):
        if unreadable := unreadable_because(function.file):
            yield place, unreadable, False
        else:
            yield from _source(place, function)
            yield from _reads_absent(place, function, _absent_fields(loaded, route))
        if function.interpreter is not None and not _is_file(function.interpreter):
            message = f"there is no file {function.interpreter}; write a path such as /srv/app/.venv/bin/python"
            yield (*place, "interpreter"), message, False


def _is_file(path: str) -> bool:
    with rights_to_read(path):
        return os.path.isfile(path)


def _source(place: Path, function: Function) -> Iterator[Finding]:
    try:
        text = decode_source(read_named(function.file))
        symbols = symtable.symtable(text, function.file, "exec").get_symbols()
    except (SyntaxError, ValueError, RecursionError, MemoryError) as error:
        if function.interpreter is not None:  # another Python may know another syntax
            return
        if isinstance(error, SyntaxError):
            yield place, f"{function.file}:{error.lineno or 1}: {type(error).__name__}: {error.msg}", False
        else:
            yield place, f"{function.file} cannot be parsed: {error}", False
        return
    names = [one.get_name() for one in symbols if one.is_assigned() or one.is_imported() or one.is_declared_global()]
    if function.name not in names and not _HIDES_NAMES.search(text):
        defined = [one.get_name() for one in symbols if one.is_namespace()]
        advice = did_you_mean(function.name, defined) if defined else f"write def {function.name}(request) there"
        yield place, f"{function.file} defines no `{function.name}`; {advice}", True


def _absent_fields(loaded: Loaded, route: Route) -> set[str]:
    steps = [route.headers]
    steps += [listener.headers for listener in loaded.config.listeners if route.name in listener.routes]
    fields = {name.lower(): text for step in reversed(steps) for name, text in step.request.set.items()}
    return {name for name, text in fields.items() if not stays_as_sent(name) and not is_shown(name, text)}


def _reads_absent(place: Path, function: Function, absent: set[str]) -> Iterator[Finding]:
    for name in dict.fromkeys(_READS_FIELD.findall(read_named(function.file).decode("latin-1"))):
        if name.lower() in absent:
            message = f"{function.file} reads the field {name}, which is absent there because `headers.request` sets it"
            advice = f'for the client\'s value, add values: {{sent: "{{header.{name}}}"}} to `python`'
            yield place, f'{message}; {advice}, and read request.values["sent"]', True


def needed_files(loaded: Loaded) -> list[tuple[Path, str, int]]:
    """Return the existing files of functions, each with its key and the permission that the daemon's user needs."""
    needed = []
    for place, function, _ in _functions(loaded):
        needed.append((place, function.file, os.R_OK))
        if function.interpreter is not None:
            needed.append(((*place, "interpreter"), function.interpreter, os.X_OK))
    return [(place, path, mode) for place, path, mode in needed if os.path.isfile(path)]
