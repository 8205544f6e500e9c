"""The types of values in the schema. Each parses text, and has a JSON Schema for editors.

pydantic gets the file as mappings, lists and *text*. A `Kind` converts the text into a value. The label of a `Kind` is
the name of the type in docs/reference/configuration.md.
"""

import posixpath
import re
from collections.abc import Callable
from functools import lru_cache
from typing import Annotated, Any

import msgspec
from pydantic import GetCoreSchemaHandler, GetJsonSchemaHandler, PlainSerializer, SerializationInfo, ValidationInfo
from pydantic_core import CoreSchema, core_schema

from balancer.config.model.config import NAME, NAME_RULE, SCHEME, is_secret
from balancer.config.model.network_lists import FILE
from balancer.config.schema import addresses, scalars
from balancer.config.schema.scalars import is_on, shown
from balancer.config.schema.suggestions import did_you_mean


def described(value: object) -> str:
    if isinstance(value, dict):
        return "a mapping"
    if isinstance(value, list):
        return "a list"
    return shown(str(value))


class Kind(msgspec.Struct, frozen=True, eq=False):
    """One type of value: its label, the function that parses the text, and its JSON Schema."""

    label: str
    parse: Callable[[str], Any]
    schema: dict[str, Any]

    def _value(self, value: object) -> Any:
        if isinstance(value, (dict, list)):
            hint = "; write JSON in quotes" if self.label == "text" else ""
            raise ValueError(f"{described(value)} is here instead of one value: {self.label}{hint}")  # noqa: TRY004
        # A default value may be a Python object such as True, so it is converted to text first.
        return self.parse(value if isinstance(value, str) else str(value).lower())

    def __get_pydantic_core_schema__(self, source: object, handler: GetCoreSchemaHandler) -> CoreSchema:
        return core_schema.no_info_plain_validator_function(self._value)

    def __get_pydantic_json_schema__(self, schema: CoreSchema, handler: GetJsonSchemaHandler) -> dict[str, Any]:
        return dict(self.schema)


def _within(
    parse: Callable[[str], float], least: str, most: str, *, off: object = None, off_ok: bool = False
) -> Callable[[str], Any]:
    """Return a function that parses a text and checks the range.

    With `off_ok`, the function also accepts the text "off". It then returns the value of the parameter `off`.
    """
    low, high = parse(least), parse(most)

    right = f"{'off, or ' if off_ok else ''}{least} to {most}"

    @lru_cache(maxsize=16)  # most pools and routes have the same value, often the default
    def bounded(text: str) -> Any:
        if scalars.is_off(text):
            if off_ok:
                return off
            raise ValueError(f"this cannot be off; write {right}")
        if off_ok and text != "0" and scalars.looks_off(text):
            raise ValueError(f"{shown(text)} is not possible; write off")
        zero = text == "0" and low > 0
        if zero or (value := parse(text)) == 0 < low:
            raise ValueError(f"{shown(text)} could mean none or no limit; write {right}")
        if not low <= value <= high:
            raise ValueError(f"{shown(text)} is out of range; write {right}")
        return value

    return bounded


_DURATION_SCHEMA = {
    "type": "string",
    "pattern": r"^(([0-9]+(\.[0-9]+)? ?(ms|s|m|h|d) ?)+|.*\$\{.*)$",
    "examples": ["5s"],
}
_SIZE_SCHEMA = {"type": "string", "pattern": r"^([0-9]+(\.[0-9]+)? ?(B|KiB|MiB|GiB|TiB)|.*\$\{.*)$"}
_SHARE_SCHEMA = {"type": "string", "pattern": r"^([0-9]{1,3}(\.[0-9]+)? ?%|.*\$\{.*)$", "examples": ["20%"]}
_TEXT_SCHEMA: dict[str, Any] = {"type": ["string", "number", "boolean"]}
_STRING_SCHEMA: dict[str, Any] = {"type": "string"}
_OFF_SCHEMA = {"enum": ["off", False]}


def duration(least: str, most: str) -> Kind:
    return Kind(f"duration, {least} to {most}", _within(scalars.duration, least, most), _DURATION_SCHEMA)


def duration_or_off(least: str, most: str) -> Kind:
    parse = _within(scalars.duration, least, most, off_ok=True)
    return Kind(f"duration, {least} to {most}, or off", parse, {"anyOf": [_DURATION_SCHEMA, _OFF_SCHEMA]})


def on_off_or_duration(least: str, most: str) -> Kind:
    """Return the type for a duration that may also be `on` (automatic) or `off`. It gives seconds, "on" or None."""
    seconds = _within(scalars.duration, least, most, off_ok=True)

    def parse(text: str) -> Any:
        if is_on(text):  # programs for YAML 1.1 write true instead of on
            return "on"
        if text.isalpha() and not scalars.is_off(text):
            raise ValueError(f"{shown(text)} is not possible; write on, off or a duration such as 50ms")
        return seconds(text)

    schema = {"anyOf": [_DURATION_SCHEMA, _OFF_SCHEMA, {"enum": ["on", True]}]}
    return Kind(f"on, off or a duration, {least} to {most}", parse, schema)


def size(least: str, most: str) -> Kind:
    return Kind(f"size, {least} to {most}", _within(scalars.size, least, most), _SIZE_SCHEMA)


def size_or_off(least: str, most: str) -> Kind:
    parse = _within(scalars.size, least, most, off_ok=True)
    return Kind(f"size, {least} to {most}, or off", parse, {"anyOf": [_SIZE_SCHEMA, _OFF_SCHEMA]})


def buffer_size(least: str, most: str, *, on: int) -> Kind:
    """Return the type of a limit for buffering. It gives bytes, "auto" or None. The text "on" gives `on`."""
    sized = or_auto(size_or_off(least, most))

    def parse(text: str) -> Any:
        if is_on(text):
            return on
        if text.isalpha() and text.lower() != "auto" and not scalars.is_off(text):
            raise ValueError(f"{shown(text)} is not possible; write auto, on, off or a size such as 64MiB")
        return sized.parse(text)

    schema = {"anyOf": [*sized.schema["anyOf"], {"enum": ["on", True]}]}
    return Kind(f"auto, on, off or a size, {least} to {most}", parse, schema)


def share(least: str, most: str) -> Kind:
    """Return the type of a percentage from `least` to `most`. The result is a number from 0.0 to 1.0."""
    return Kind(f"share, {least} to {most}", _within(scalars.share, least, most), _SHARE_SCHEMA)


def share_or_off(least: str, most: str, off: float | None = None) -> Kind:
    """Like `share`, but the text "off" is valid too, and gives the value of the parameter `off`."""
    parse = _within(scalars.share, least, most, off=off, off_ok=True)
    return Kind(f"share, {least} to {most}, or off", parse, {"anyOf": [_SHARE_SCHEMA, _OFF_SCHEMA]})


def or_auto(kind: Kind) -> Kind:
    """Like `kind`, but the text "auto" is valid too."""

    def parse(text: str) -> Any:
        return "auto" if text.lower() == "auto" else kind.parse(text)

    forms = kind.schema.get("anyOf", [kind.schema])
    return Kind(f"auto, or {kind.label}", parse, {"anyOf": [*forms, {"enum": ["auto"]}]})


def _integer_schema(least: int, most: int) -> dict[str, Any]:
    return {"anyOf": [{"type": "integer", "minimum": least, "maximum": most}, _NUMBER_SCHEMA]}


_NUMBER_SCHEMA = {"type": "string", "pattern": r"^[0-9]+$|\$\{"}
_BOOLEAN_SCHEMA = {"type": "string", "pattern": r"^(true|false)$|\$\{"}


def integer(least: int, most: int) -> Kind:
    parse = _within(scalars.integer, str(least), str(most))
    return Kind(f"{least:,} to {most:,}", parse, _integer_schema(least, most))


def integer_or_off(least: int, most: int, off: int | None = None) -> Kind:
    """Like `integer`, but the text "off" is valid too, and gives the value of the parameter `off`."""
    parse = _within(scalars.integer, str(least), str(most), off=off, off_ok=True)
    return Kind(f"{least:,} to {most:,}, or off", parse, {"anyOf": [_integer_schema(least, most), _OFF_SCHEMA]})


def choice(*choices: str) -> Kind:
    def parse(text: str) -> str:
        if text.lower() in choices:
            return text.lower()
        if "on" in choices and scalars.is_on(text):
            return "on"
        if "off" in choices and scalars.is_off(text):
            return "off"
        # Look for a valid choice inside the text, such as `tls` in `tls-alpn-01`.
        words = [word for word in re.split("[^a-z0-9]+", text.lower()) if word in choices]
        raise ValueError(f"{shown(text)} is not possible; {did_you_mean(words[0] if words else text, choices)}")

    return Kind(" or ".join(choices), parse, {"enum": list(choices)})


def one_status(*choices: int) -> Kind:
    def parse(text: str) -> int:
        value = scalars.integer(text)
        if value in choices:
            return value
        raise ValueError(f"{shown(text)} is not possible here; write {', '.join(map(str, choices))}")

    return Kind(" or ".join(map(str, choices)), parse, {"enum": list(choices)})


def _mode(text: str) -> int:
    found = re.fullmatch(r"0o?([0-7]{1,4})", text, re.ASCII)
    if found is not None and int(found[1], 8) <= 0o777:
        return int(found[1], 8)
    hint = f"write 0{text}" if re.fullmatch(r"[0-7]{3}", text, re.ASCII) else "such as 0660"
    if re.fullmatch(r"[1-9][0-9]{1,2}", text, re.ASCII) and int(text) <= 0o777:
        hint += f", or 0{int(text):o} where a program wrote that in decimal"
    raise ValueError(f"{shown(text)} is not a file mode; it is octal, at most 0777, with a leading zero: {hint}")


def _text(limit: int) -> Callable[[str], str]:
    def parse(text: str) -> str:
        if len(text.encode()) > limit:
            raise ValueError(f"has {len(text.encode()):,} bytes; at most {limit:,} are possible")
        return str(text)

    return parse


def file_path(text: str) -> str:
    """Check that `text` can be the path of a file."""
    if "\0" in text or "\n" in text or len(text.encode()) > 4096 or not text:
        raise ValueError(f"{shown(text)} is not the path of a file")
    return str(text)


def located(path: str, base: str) -> str:
    """Join a relative `path` to `base`, the folder of the configuration file."""
    return posixpath.normpath(posixpath.join(base, path)) if base else path


def content_located(path: str, base: str) -> str:
    """Like `located`, for a file that may be a secret of the cluster."""
    return path if is_secret(path) else located(path, base)


def _located(path: str, info: SerializationInfo) -> str:
    return content_located(path, (info.context or {}).get("base", ""))


def local_path(text: str) -> str:
    if is_secret(text):
        raise ValueError(f"this cannot be a secret of the cluster; write a path on this machine, such as ./{text[:80]}")
    return file_path(text)


def _note_secret(path: str, info: ValidationInfo) -> str:
    """If `path` is `cluster:NAME`, add NAME to the set `secrets` of the context."""
    if not is_secret(path):
        return path
    name = path.removeprefix(SCHEME)
    if not NAME.fullmatch(name):
        raise ValueError(f"{shown(name)} is no name of a secret; {NAME_RULE}")
    if "secrets" not in (info.context or {}):  # the labels of containers
        raise ValueError("only the configuration can name a secret of the cluster")
    (info.context or {})["secrets"].add(name)
    return path


class ContentKind(Kind, frozen=True, eq=False):
    """A file of which only the content matters. So it may be a secret of the cluster."""

    def _path(self, value: object, info: ValidationInfo) -> Any:
        path = self._value(value)
        return path and _note_secret(path, info)

    def __get_pydantic_core_schema__(self, source: object, handler: GetCoreSchemaHandler) -> CoreSchema:
        return core_schema.with_info_plain_validator_function(self._path)


def of(label: str, parse: Callable[[str], Any]) -> Kind:
    """Return a type whose values are checked and converted by `parse`. `label` is its name in
    docs/reference/configuration.md.
    """
    return Kind(label, lambda text: parse(str(text)), _TEXT_SCHEMA)


class _NetworksKind(Kind, frozen=True, eq=False):
    def _entry(self, value: object, info: ValidationInfo) -> Any:
        if not isinstance(value, dict):
            return self._value(value)
        path = value.get("file")
        if len(value) != 1 or not isinstance(path, str):
            raise ValueError("a mapping here names one file of networks; write, for example, {file: banned.txt}")
        return FILE + content_located(_note_secret(file_path(path), info), (info.context or {}).get("base", ""))

    def __get_pydantic_core_schema__(self, source: object, handler: GetCoreSchemaHandler) -> CoreSchema:
        return core_schema.with_info_plain_validator_function(self._entry)


def networks(label: str, parse: Callable[[str], str]) -> Kind:
    """Like `of`, for an item of a list of networks, which may also be `{file: PATH}`."""
    file = {
        "type": "object",
        "properties": {"file": _STRING_SCHEMA},
        "required": ["file"],
        "additionalProperties": False,
    }
    return _NetworksKind(f"{label}, or {{file: PATH}}", of(label, parse).parse, {"anyOf": [_TEXT_SCHEMA, file]})


Boolean = Annotated[bool, Kind("true or false", scalars.boolean, {"anyOf": [{"type": "boolean"}, _BOOLEAN_SCHEMA]})]
# `same` in base.py joins these paths to the folder of the configuration file.
FilePath = Annotated[str, Kind("path", local_path, _STRING_SCHEMA), PlainSerializer(_located)]
FileOrSecret = Annotated[str, ContentKind("path or cluster:NAME", file_path, _STRING_SCHEMA), PlainSerializer(_located)]
Mode = Annotated[
    int, Kind("file mode", _mode, {"anyOf": [{"type": "integer"}, {"type": "string", "pattern": "^0[0-7]{3,4}$"}]})
]
Body = Annotated[str, Kind("text", _text(64 * 1024), _TEXT_SCHEMA)]
Text = Annotated[str, Kind("text", _text(8 * 1024), _TEXT_SCHEMA)]
Name = Annotated[str, of("name", addresses.name)]
# A reference to the name of another object.
Reference = Annotated[str, Kind("name", addresses.normal_name, _TEXT_SCHEMA)]
Host = Annotated[str, of("host", addresses.host_pattern)]
Network = Annotated[str, networks("CIDR", addresses.network)]
UrlPath = Annotated[str, of("URL path", addresses.url_path)]
HeaderName = Annotated[str, of("header name", addresses.header_name)]
HeaderValue = Annotated[str, of("text", addresses.header_value)]
