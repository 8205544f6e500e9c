"""The schema of the compression of responses."""

import re
from typing import Annotated, Any, ClassVar

from pydantic import GetJsonSchemaHandler, model_validator
from pydantic_core import CoreSchema

from balancer.config.model.compression import DEFAULT_TYPES
from balancer.config.schema.base import Base, OneOrMany, key
from balancer.config.schema.fields import Kind, of, size
from balancer.config.schema.scalars import is_off, is_on, looks_off, shown
from balancer.config.schema.suggestions import did_you_mean

ALGORITHMS = ("zstd", "br", "gzip")
_FULL_NAMES = {"brotli": "br", "zstandard": "zstd"}
_TYPE = re.compile(r"[!#$&^_.+\-0-9a-z*]+/[!#$&^_.+\-0-9a-z*]+").fullmatch


def _algorithm(text: str) -> str:
    """Parse the name of an algorithm: as in Accept-Encoding, or its full name."""
    name = _FULL_NAMES.get(text.lower(), text.lower())
    if name in ALGORITHMS:
        return name
    if name == "deflate":
        raise ValueError("deflate is not offered, because browsers read it in different ways; write gzip")
    raise ValueError(f"{shown(text)} is not possible; {did_you_mean(text, ALGORITHMS)}")


def _media_type(text: str) -> str:
    """Parse a media type, in which `*` matches any text."""
    name = text.lower()
    if name == "*":
        return "*/*"
    if _TYPE(name) is None:
        bare = name.partition(";")[0].strip()
        right = f"write {bare}" if _TYPE(bare) else "write, for example, text/html, text/* or application/*+json"
        raise ValueError(f"{shown(text)} is not a media type; {right}")
    return name


Algorithm = Annotated[str, Kind("zstd, br or gzip", _algorithm, {"enum": [*ALGORITHMS, *_FULL_NAMES]})]
MediaType = Annotated[str, of("media type", _media_type)]


class Compression(Base):
    """Compress responses for clients that accept it. A single value is `on`, `off` or an algorithm."""

    short: ClassVar[str] = "algorithms"

    algorithms: Annotated[list[Algorithm], OneOrMany()] = key(
        list(ALGORITHMS),
        description="The algorithms that clients may get. The first one wins a tie. These: zstd takes the least CPU "
        "time, and every client knows gzip.",
    )
    types: Annotated[list[MediaType], OneOrMany()] = key(
        list(DEFAULT_TYPES),
        description="Media types that are compressed; `*` matches any text. Compressed types, such as image/png, "
        "never are. These: they become much smaller.",
    )
    min_size: Annotated[int, size("1B", "1GiB")] = key(
        "1KiB",
        description="Responses with less content are not compressed. 1KiB: less fits into one packet.",
    )

    @model_validator(mode="before")
    @classmethod
    def _expand_short_form(cls, value: Any) -> Any:
        if isinstance(value, list):
            return {"algorithms": value}
        return cls.from_short(value) if isinstance(value, str) else value

    @classmethod
    def from_short(cls, text: str) -> dict[str, Any]:
        if is_off(text):
            return {"algorithms": []}
        if is_on(text):
            return {}
        if looks_off(text):
            raise ValueError(f"{shown(text)} is not possible here; write off")
        return {"algorithms": [text]}

    @classmethod
    def __get_pydantic_json_schema__(cls, schema: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        made = super().__get_pydantic_json_schema__(schema, handler)
        handler.resolve_ref_schema(made)["anyOf"].insert(1, {"type": "array", "items": {"type": "string"}})
        return made
