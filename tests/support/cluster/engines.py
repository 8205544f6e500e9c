"""The consensus engine of the members that tests start. `pytest --engine paxos` chooses it.

The choice is an environment variable, so that it reaches the workers of xdist and all programs that a test starts. A
configuration that names an engine keeps it.
"""

import os
from typing import get_args

import yaml

from balancer.cluster.engine.interface import EngineName

ENGINES: tuple[EngineName, ...] = get_args(EngineName)
DEFAULT: EngineName = "raft"
VARIABLE = "BALANCER_TEST_ENGINE"


def chosen_engine() -> EngineName:
    """Return the engine of this test run. Raises ValueError if the variable names an unknown engine."""
    name = os.environ.get(VARIABLE, DEFAULT)
    if name not in ENGINES:
        raise ValueError(f"{VARIABLE} is {name!r}: write {' or '.join(ENGINES)}")
    return name


def terms_per_election(voters: int) -> int:
    """Return by how much one election can raise the term. In Paxos, each of n voters owns every n-th ballot."""
    return voters if chosen_engine() == "paxos" else 1


def with_engine(text: str) -> str:
    """Return the text of a configuration file, with the chosen engine for its member, unless that is the default."""
    if chosen_engine() == DEFAULT:
        return text
    member = _below(_below(yaml.compose(text), "coordination"), "embedded")
    if not isinstance(member, yaml.MappingNode) or not member.value or _below(member, "engine") is not None:
        return text
    first = member.value[0][0].start_mark
    separator = ", " if member.flow_style else "\n" + " " * first.column
    return f"{text[: first.index]}engine: {chosen_engine()}{separator}{text[first.index :]}"


def _below(node: yaml.Node | None, key: str) -> yaml.Node | None:
    pairs = node.value if isinstance(node, yaml.MappingNode) else ()
    return next((value for name, value in pairs if name.value == key), None)
