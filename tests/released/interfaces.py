"""Lists the public interfaces of this checkout, in the form of the lists that hold the promises of the baseline."""

import inspect
from collections.abc import Callable, Iterable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import click

from balancer.cli.main import main
from balancer.config.model.access_log_fields import FIELDS, FORMATS, FURTHER
from balancer.config.schema.file import json_schema
from balancer.telemetry.events import EVENTS
from balancer.telemetry.metrics import FAMILIES, Kind

FOLDER = Path(__file__).parent
_PUBLIC_MODULES = ("balancer.client", "balancer.client.blocking", "balancer.functions")
_BUILT_BY_USERS = ("Coordination", "Request", "Reply", "Decision")


def promised(name: str) -> set[str]:
    return set((FOLDER / name).read_text().splitlines())


def keys_in(schema: dict[str, Any]) -> Iterator[str]:
    """Every key with its section, and every word that is allowed as its value."""
    for section, part in [("", schema), *schema["$defs"].items()]:
        for form in (part, *part.get("anyOf", ())):  # a section with a short form is a text or a mapping
            for key, value in form.get("properties", {}).items():
                yield f"{section}.{key}"
                for choice in (value, *value.get("anyOf", ())):
                    yield from (f"{section}.{key}={word}" for word in choice.get("enum", ()))


def commands(command: click.Command, path: str) -> Iterator[str]:
    """Every command, argument and option, each on one line."""
    with click.Context(command, info_name=path) as context:
        for parameter in command.params:
            is_option = isinstance(parameter, click.Option)
            for name in parameter.opts + parameter.secondary_opts if is_option else [parameter.human_readable_name]:
                yield f"{path} {name}"
                if name.startswith("[") and name.endswith("]"):  # an argument may become optional
                    yield f"{path} {name[1:-1]}"
        if isinstance(command, click.Group):
            for name in command.list_commands(context):
                further = command.get_command(context, name)
                assert further is not None
                yield f"{path} {name}"
                yield from commands(further, f"{path} {name}")


def events() -> Iterator[str]:
    for name, event in EVENTS.items():
        for field in (*event.fields, "-"):  # "-" stands for the event itself
            yield f"{name} {field}"


def metrics() -> Iterator[str]:
    for name, family in FAMILIES.items():
        kind = "counter" if family.kind is Kind.CODES else family.kind.value
        yield f"{name} {kind}"


def python_names() -> Iterator[str]:
    for module in map(import_module, _PUBLIC_MODULES):
        for name in module.__all__:
            yield from _with_parts(f"{module.__name__}.{name}", getattr(module, name))


def _with_parts(path: str, value: object) -> Iterator[str]:
    """A name, and the parameters of its function or the public members of its class."""
    yield path
    if inspect.isfunction(value):
        yield from (f"{path} {name}" for name in inspect.signature(value).parameters if name != "self")
    elif inspect.isclass(value):
        for name, member in inspect.getmembers(value):
            if not hasattr(value, name):  # only the members of an enumeration have `value`
                continue
            is_constructor = name == "__init__" and value.__name__ in _BUILT_BY_USERS
            if is_constructor or not (name.startswith("_") or _is_built_in(value, name)):
                yield from _with_parts(f"{path}.{name}", member)


def _is_built_in(owner: type, name: str) -> bool:
    return any(hasattr(base, name) for base in owner.__mro__ if base.__module__ == "builtins")


LISTS: dict[str, Callable[[], Iterable[str]]] = {
    "keys.txt": lambda: keys_in(json_schema()),
    "commands.txt": lambda: commands(main, "balancer"),
    "events.txt": events,
    "metrics.txt": metrics,
    "access-log.txt": lambda: (*FIELDS, *FURTHER, *FORMATS),
    "client.txt": python_names,
}
