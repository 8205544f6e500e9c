"""The schema of a route's Python function."""

from typing import Annotated, ClassVar

from balancer.config import model
from balancer.config.schema.base import Base, OneOrMany, key, same
from balancer.config.schema.fields import (
    FilePath,
    Reference,
    Text,
    duration,
    integer,
    local_path,
    located,
    of,
    size_or_off,
)
from balancer.config.schema.scalars import shown


def _file_and_name(text: str) -> str:
    file, _, name = text.rpartition(":")
    if not file.endswith(".py") or not name.isidentifier():
        raise ValueError(f"{shown(text)} names no function; write the file and the name, such as rules.py:check")
    return f"{local_path(file)}:{name}"


class Function(Base):
    """Let a Python function decide about each request. A single value is the function."""

    short: ClassVar[str] = "function"

    function: Annotated[str, of("FILE.py:NAME", _file_and_name)] = key(
        description="File and name of a plain or async function.", example="rules.py:check"
    )
    pools: Annotated[list[Reference], OneOrMany()] = key(
        list, description="Pools among which the function may choose. Empty: none."
    )
    values: dict[Text, Text] = key(
        dict,
        description="The `values` of the function's request: names, and texts with values of the request, such as "
        "{claim.groups} or {tls.subject}. Empty: nothing.",
    )
    body: Annotated[int | None, size_or_off("1B", "16MiB")] = key(
        "off",
        description="Give the function the body of the request, up to this size. Larger bodies get 413. off: uploads "
        "and streams are not held back.",
    )
    timeout: Annotated[float, duration("1ms", "10m")] = key(
        "5s",
        description="Time for one call, after which the client gets 504. A request may wait as long again for its "
        "turn. 5s: enough for a lookup over the network.",
    )
    concurrency: Annotated[int, integer(1, 1000)] = key(
        32,
        description="Calls that each worker may have under way. Further requests wait. 32: each call of a plain "
        "function needs a thread.",
    )
    interpreter: FilePath | None = key(
        None,
        description="Python that runs the function, version 3.9 or later. It does not need balancer. Unset: the "
        "Python of the balancer, with its packages.",
        example="/srv/app/.venv/bin/python",
    )


def plain_function(section: Function | None, base: str) -> model.Function | None:
    if section is None:
        return None
    file, _, name = section.function.rpartition(":")
    return same(section, model.Function, base, file=located(file, base), name=name)
