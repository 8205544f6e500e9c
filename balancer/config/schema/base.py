"""The common base of the schema's models. Unknown keys are errors, default values are parsed like values in the file,
and a section may have a short form.
"""

from functools import cache, partial
from types import UnionType
from typing import Any, ClassVar, Union, get_args, get_origin, overload

import msgspec
from pydantic import BaseModel, ConfigDict, Field, GetCoreSchemaHandler, GetJsonSchemaHandler, model_validator
from pydantic_core import CoreSchema, core_schema

from balancer.config import model
from balancer.config.schema.scalars import is_off, is_on

DERIVED = sentinel("DERIVED")
"""Marks a key that users may leave out, because the loader adds it before the schema sees the file."""


class Base(BaseModel):
    """A mapping in the file. The file may have a single value instead, as in `backends: ["127.0.0.1:1"]`. This value
    then belongs to the key `short`.
    """

    model_config = ConfigDict(extra="forbid", validate_default=True, frozen=True)
    short: ClassVar[str] = ""
    least: ClassVar[str] = "{} for all its defaults"
    """What users can write in the file to switch the section on. Messages show this text."""

    @model_validator(mode="before")
    @classmethod
    def _expand_short_form(cls, value: Any) -> Any:
        if cls.short and isinstance(value, str):
            return cls.from_short(value)
        return value

    @classmethod
    def from_short(cls, text: str) -> dict[str, Any]:
        """Expand the short form of a section, which is a single value, into its mapping."""
        return {cls.short: text}

    @classmethod
    def __get_pydantic_json_schema__(cls, schema: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        made = handler(schema)
        for name, field in cls.model_fields.items():
            if DERIVED in field.metadata:
                keys = handler.resolve_ref_schema(made)
                keys["required"] = [each for each in keys["required"] if each != name]
        if not cls.short:
            return made
        mapping = handler.resolve_ref_schema(made)
        whole = dict(mapping)
        mapping.clear()
        mapping["anyOf"] = [{"type": "string"}, whole]
        return made


class OneOrMany:
    """Marks a list that may be written as a single value."""

    def __get_pydantic_core_schema__(self, source: Any, handler: GetCoreSchemaHandler) -> CoreSchema:
        return core_schema.no_info_before_validator_function(
            lambda value: value if isinstance(value, list) else [value], handler(source)
        )

    def __get_pydantic_json_schema__(self, schema: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        made = handler(schema)
        return {"anyOf": [made["items"], made]}


class OrOff:
    """Marks a section that may be `off` (None). If it has no short form, `on` means all its defaults."""

    def __get_pydantic_core_schema__(self, source: Any, handler: GetCoreSchemaHandler) -> CoreSchema:
        has_defaults = not element(source)[1].short

        def switched(value: Any) -> Any:
            if isinstance(value, str) and is_off(value):
                return None
            return {} if has_defaults and isinstance(value, str) and is_on(value) else value

        return core_schema.no_info_before_validator_function(switched, handler(source))

    def __get_pydantic_json_schema__(self, schema: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        choices = handler(schema)["anyOf"]
        has_short_form = "anyOf" in handler.resolve_ref_schema(choices[0])
        return {"anyOf": [*choices, {"enum": ["off", False] if has_short_form else ["on", True, "off", False]}]}


def key(default: Any = ..., *, description: str, example: str | None = None) -> Any:
    """Define a key of a mapping.

    `default` is a value as users write it in the file. It can also be a type: `list` means an empty list. If there is
    no default, the key is required.

    `description` explains the key and the reason for its default. `example` appears in messages.
    """
    examples = None if example is None else [example]
    if isinstance(default, type):
        factory = partial(_default_section, default) if issubclass(default, Base) else default
        # pydantic inspects the signature of each factory, which is slow for a class.
        return Field(default_factory=lambda: factory(), description=description, examples=examples)
    return Field(default, description=description, examples=examples)


@cache
def _default_section(section: type[Base]) -> Base:
    """Sections are frozen, so all pools and routes can share those that the file leaves out."""
    return section()


def element(annotation: Any) -> tuple[str, Any]:
    """Return the kind of an annotation ("list", "dict", "model" or "scalar"), and a type.

    For a list or a dictionary, the type is that of its items. Otherwise it is the type itself. `X | None` counts as X.
    """
    if isinstance(annotation, type) and issubclass(annotation, Base):
        return "model", annotation
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin in (Union, UnionType):
        inner = [argument for argument in arguments if argument is not type(None)]
        return element(inner[0])
    if origin is list:
        return "list", arguments[0]
    if origin is dict:
        return "dict", arguments[1]
    return "scalar", annotation


def model_at(root: type[Base], path: tuple[str | int, ...]) -> type[Base] | None:
    """Return the model for the mapping at `path` in the file. Returns None if the schema has no mapping there."""
    annotation: Any = root
    is_single = False  # whether a single item may stand for the list in `annotation`
    for step in path:
        kind, inner = element(annotation)
        if kind == "list" and is_single and isinstance(step, str):
            kind, inner = element(inner)
        if kind in ("list", "dict"):
            annotation, is_single = inner, False
        elif kind == "model" and isinstance(step, str) and step in inner.model_fields:
            field = inner.model_fields[step]
            annotation, is_single = field.annotation, any(isinstance(each, OneOrMany) for each in field.metadata)
        else:
            return None
    kind, inner = element(annotation)
    if kind == "list" and is_single:
        kind, inner = element(inner)
    return inner if kind == "model" else None


@overload
def same[Plain: model.Struct](source: Base, target: type[Plain], base: str = "", /, **others: object) -> Plain: ...
@overload
def same[Plain: model.Struct](source: None, target: type[Plain], base: str = "", /, **others: object) -> None: ...
def same[Plain: model.Struct](
    source: Base | None, target: type[Plain], base: str = "", /, **others: object
) -> Plain | None:
    """Convert `source` into a structure of the type `target`. Fields with equal names are copied. `others` has the
    values of the remaining fields, and may also override copied fields. If `source` is None, return None.

    Each value of the type FilePath is joined to `base`, the folder of the configuration file.
    """
    if source is None:
        return None
    fields = {*target.__struct_fields__} - others.keys()
    return msgspec.convert({**source.model_dump(include=fields, context={"base": base}), **others}, target)
