"""Writes the servers of a deployment into the text of a configuration. All but the pool's `backends` stays as it is."""

import json
import re

import yaml

from balancer.admin.shared_config import Replacement

_PLAIN = re.compile(r"[\w.-]+")
_INHERITED = ("weight", "max_connections")

type _Entry = dict[str, str]  # the keys of one backend


def with_deployed(text: str, pool: str, replacement: Replacement) -> str:
    """Raises ValueError if the text does not list the replaced addresses plainly, as with a variable or an alias."""
    try:
        _, pools = _item(yaml.compose(text, yaml.BaseLoader), "pools")
    except yaml.YAMLError as error:
        raise ValueError(error) from None
    key, backends = _item(pools, pool)
    head = key.end_mark.index
    if isinstance(backends, yaml.MappingNode):
        key, backends = _item(backends, "backends")
    entries = [_entry(each) for each in (backends.value if isinstance(backends, yaml.SequenceNode) else [backends])]
    replaced = [each for each in entries if each.get("address") in replacement.written]
    is_listed = {each["address"] for each in replaced} == set(replacement.written)
    if not is_listed or not (replacement.written or replacement.deployed):
        raise ValueError("an address is missing")
    settings = {name: value for each in replaced[:1] for name, value in each.items() if name in _INHERITED}
    if settings.get("weight") == "0":
        del settings["weight"]
    entries = [each for each in entries if each not in replaced]
    entries += ({"address": address, **settings} for address in replacement.deployed)
    start, end = key.end_mark.index, _end_of(backends)
    if not head <= start <= backends.start_mark.index or re.search(r"[&*]", re.sub("#.*", "", text[head:end])):
        raise ValueError("other places may share these backends")
    return f"{text[:start]}: [{', '.join(map(_in_flow_style, entries))}]{text[end:]}"


def _item(mapping: yaml.Node | None, name: str) -> tuple[yaml.Node, yaml.Node]:
    for key, value in mapping.value if isinstance(mapping, yaml.MappingNode) else ():
        if key.value == name:
            return key, value
    raise ValueError(f"{name} is missing")


def _entry(node: yaml.Node) -> _Entry:
    if isinstance(node, yaml.ScalarNode):
        return {"address": node.value}
    if isinstance(node, yaml.MappingNode) and all(isinstance(value, yaml.ScalarNode) for _, value in node.value):
        return {key.value: value.value for key, value in node.value}
    raise ValueError("a backend has nested keys")


def _end_of(node: yaml.Node) -> int:
    """The mark of a block lies after the comments and the indentation that follow it."""
    if isinstance(node, yaml.CollectionNode) and not node.flow_style:
        return _end_of(node.value[-1][1] if isinstance(node, yaml.MappingNode) else node.value[-1])
    return int(node.end_mark.index)


def _in_flow_style(entry: _Entry) -> str:
    values = {name: value if _PLAIN.fullmatch(value) else json.dumps(value) for name, value in entry.items()}
    if values.keys() == {"address"}:
        return values["address"]
    return f"{{{', '.join(f'{name}: {value}' for name, value in values.items())}}}"
