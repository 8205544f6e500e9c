"""The schema: every key has a description, and the JSON Schema has the same rules as the loader."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from balancer.config.load import load
from balancer.config.schema.base import Base, element, model_at
from balancer.config.schema.file import INSTEAD, File, json_schema
from tests.support.running.rows import failing


def models(root: type[Base] = File) -> Iterator[type[Base]]:
    """The schema's models, from the file downward."""
    yield root
    for field in root.model_fields.values():
        kind, inner = element(field.annotation)
        if kind in ("list", "dict"):
            kind, inner = element(inner)
        if kind == "model" and inner is not root:
            yield from models(inner)


MODELS = sorted(set(models()), key=lambda model: model.__name__)


def test_each_key_has_a_description_and_the_reason_for_its_default() -> None:
    def check(model: type[Base]) -> None:
        for name, field in model.model_fields.items():
            text = field.description or ""
            assert len(text) > 10, name
            if field.is_required() or element(field.annotation)[0] == "model" or field.default_factory is not None:
                continue
            words = ("Unset", "Without") if field.default is None else (_reason_of(field.default),)
            assert any(word in text for word in words), f"{name}: no reason for {field.default}"

    assert failing(check, MODELS) == []


def _reason_of(default: object) -> str:
    """The words with which a reason for `default` begins."""
    if isinstance(default, bool):
        return f"{str(default).lower()}:"
    if default == "":
        return "Empty:"
    if isinstance(default, list | dict):
        return "These:"
    return "Plain text:" if str(default).startswith("text/") else f"{default}"


def test_a_nested_model_is_found_through_lists_and_mappings_and_optional_keys() -> None:
    assert model_at(File, ()) is File
    assert model_at(File, ("pools", "x")) is not None
    found = model_at(File, ("listeners", "x", "tls", "certificates", 0))
    assert found is not None
    assert set(found.model_fields) == {"cert", "key"}
    assert model_at(File, ("pools",)) is None
    assert model_at(File, ("workers",)) is None
    assert model_at(File, ("nope",)) is None
    assert model_at(File, ("workers", "x")) is None


def test_keys_with_a_hint_do_not_exist_in_the_schema() -> None:
    for pattern in INSTEAD:
        path = tuple(0 if step == "*" else step for step in pattern)
        parent = model_at(File, path[:-1])
        assert parent is not None, pattern
        assert pattern[-1] not in parent.model_fields


def walk(part: Any) -> Iterator[dict[str, Any]]:
    if isinstance(part, dict):
        yield part
        for value in part.values():
            yield from walk(value)
    elif isinstance(part, list):
        for value in part:
            yield from walk(value)


def test_the_json_schema_is_valid_json_and_refuses_unknown_keys() -> None:
    made = json.loads(json.dumps(json_schema()))
    assert made["$schema"].startswith("https://json-schema.org/")
    assert made["anyOf"] == [{"required": ["listeners"]}, {"required": ["include"]}, {"required": ["coordination"]}]
    objects = [part for part in walk(made) if "properties" in part and part.get("type") == "object"]
    sections = [part for part in objects if list(part["properties"]) != ["file"]]  # not the items of networks
    assert len(sections) == len(MODELS)
    assert all(part["additionalProperties"] is False for part in objects)
    assert not any(part.get("type") == "null" for part in walk(made))


def test_every_reference_of_the_json_schema_has_a_target() -> None:
    made = json_schema()
    targets = {part["$ref"] for part in walk(made) if "$ref" in part}
    assert targets
    assert targets <= {f"#/$defs/{name}" for name in made["$defs"]}


def test_the_json_schema_knows_the_short_forms() -> None:
    made = json_schema()
    bind = made["$defs"]["Listener"]["properties"]["bind"]
    assert {"$ref": "#/$defs/BindForm"} in bind["anyOf"]
    assert {"type": "string"} in made["$defs"]["Backend"]["anyOf"]
    check = made["$defs"]["Pool"]["properties"]["health_check"]
    assert check["anyOf"] == [{"$ref": "#/$defs/HealthCheck"}, {"enum": ["off", False]}]
    assert {"type": "string"} in made["$defs"]["HealthCheck"]["anyOf"]


def test_defaults_of_the_json_schema_can_be_written_in_a_file() -> None:
    made = json_schema()["properties"]
    lines = [
        f"{name}: {json.dumps(made[name]['default'])}" for name in made if "default" in made[name] and name != "pools"
    ]
    minimal = Path(__file__).parents[4] / "config" / "minimal.yaml"
    text = minimal.read_bytes()
    assert len(lines) > 4
    assert load(text + "\n".join(lines).encode() + b"\n", "f", {}).config == load(text, "f", {}).config
