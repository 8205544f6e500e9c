"""The reference of the configuration file, generated from the schema. `tests.docs.reference` writes its page."""

import re
from collections.abc import Iterator
from itertools import groupby
from typing import Any, get_args, get_origin

from pydantic.fields import FieldInfo
from pydantic_core import PydanticUndefined

from balancer.config.hints.examples import BY_PLACE
from balancer.config.reading.key_aliases import ALIASES, NESTED, WRAPPERS
from balancer.config.schema.base import DERIVED, Base, OrOff, element
from balancer.config.schema.fields import Kind
from balancer.config.schema.file import File
from balancer.config.schema.headers import HeaderEdits, RouteHeaders
from balancer.config.schema.listeners import BindForm
from balancer.config.schema.match import Match
from balancer.config.schema.tokens import Jwt, Oidc

_HEAD = """# Configuration

This page lists every key of the configuration file, its default, and the reason for the default.

- `balancer check FILE` reports every mistake in a file.
- `balancer schema` prints a JSON Schema for editors.
- Some [other spellings](#other-spellings) are read as well.
- [config/](../../config/README.md) contains examples.

## Sections

`NAME` stands for a name that you choose, and `[]` for each entry of a list. [The file](#the-file) has the keys outside
these sections.
"""

_VALUES = """
## How to write values

- **File.** The file is a single YAML 1.2 document of at most 4 MiB, in UTF-8, UTF-16 or UTF-32. Unknown and duplicate
  keys are errors. Aliases (`*name`) and merge keys (`<<: *name`) are supported. A merge is not deep: an own key
  replaces the whole merged value. Top-level keys that begin with `x-` are ignored, so they can hold anchors.
- **Booleans** are `true` and `false`. They may be in quotes.
- **Numbers** are decimal, hexadecimal (`0x1f`) or octal (`0o17`). They may be in quotes. Leading zeros are ignored,
  except in a file mode, which is always octal.
- **Durations** have a unit: `250ms`, `2s`, `1m`, `1h30m`, `7d`.
- **Sizes** have a unit: `512B`, `64KiB`, `1MiB`, `2GiB`. `KB`, `MB` and `GB` mean the same.
- **Shares** are percentages: `20%`.
- **off** switches a feature or a limit off. `false` has the same effect. `0` is refused if it could mean "none" or
  "no limit".
- **Quotes.** Write `"*.example.com"` in quotes, because an unquoted `*` begins an alias. Inside `[ ]` and `{ }`, also
  write values in quotes if they contain `{`, `}`, `[`, `]`, `,` or `${...}`.
- **Long texts.** If a text is written with `>` or `|`, the line break at its end is removed. Only the `body` of a
  response keeps it.
- **Environment variables.** `${NAME}` inserts the value of a variable. `${NAME:-default}` inserts the default if the
  variable is unset or empty. `$$` is a single `$`. An inserted value is read like an unquoted value in the file, and a
  line break at its end is removed.
- **Paths.** A relative path starts from the directory of the main file, also in the files that `include` names. This
  also applies to Unix sockets.

In the tables, the column *default* has a value and its reason, or says what happens without the key. *required* means
that the key is required if its section exists. *see its keys* means that a section has the defaults of its keys.
"""

_SPELLINGS = """
## Other spellings

The manual, the JSON Schema and the paths in messages use one spelling. The balancer also reads those below. Two
spellings of one key in one section are an error. Names that you choose, such as those of pools, are never changed.

| in | you may write | for |
|---|---|---|
| each section | `healthCheck`, `health-check`, `healthcheck` | `health_check`, and likewise for each key |
| sections by name, such as `pools` | a list: `[{name: app, ...}]` | `{app: {...}}` |
| the file | `version` with a number | nothing |
| `listeners` | a listener without a name, or only its address | one that is named by its address |
| `listeners.NAME` | `port: 8080`, `bind: 8080`, `bind: ":8080"` | `bind: 0.0.0.0:8080` |
| `listeners.NAME` | `bind: localhost:8080` | `bind: 127.0.0.1:8080` |
| a listener or a backend | `port` beside `host`, `hostname`, `ip` or the address | one address |
| `listeners.NAME` | `protocol`, `mode` or `type`: `http`, or `https` beside `tls` | nothing |
| `listeners.NAME` | the same keys with `tcp` or `udp`, beside `pool: db` | `tcp: db` or `udp: db` |
| `listeners.NAME.routes` | whole routes, if the file has no `routes` | routes that only this listener serves |
| `listeners.NAME.tls` | `cert` and `key` | the only entry of `certificates` |
| `routes[]` | `respond: 204` | `respond: {status: 204}` |
| `routes[]` | `host` or `hosts`, if the route has no `match` | `match.hosts` |
| `routes[].rewrite` | `strip_prefix: true`, if `path_prefix` is a single value | this prefix |
| a listener, a route or a pool | `websocket: true` | nothing |
| `routes[].match` | `prefix`, if it ends in `/` | `path_prefix` |
| `pools.NAME` | only a list | its `backends` |
| `pools.NAME` | `protocol: http`, `protocol: grpc` | `protocol: http1`, `protocol: http2` |
| `pools.NAME.sticky` | `client_ip`, `source_ip` | `address` |
| `pools.NAME.sticky` | `cookie: {name: lb}` | `cookie: lb` |
| `pools.NAME.timeouts` | `server` | both `first_byte` and `body_idle` |
| `pools.NAME.backends[]` | `check: true` at each, beside `health_check` | nothing |
| `pools.NAME.backends[]` | `http://host:port`, `ws://host:port` | `host:port` |
| `pools.NAME.health_check` | a list with one check | this check |
| `pools.NAME.health_check` | `httpchk: GET /up`, `inter: 2000` | `method: GET`, `path: /up`, `interval: 2000ms` |
| `pools.NAME.health_check` | `protocol` with `http`, `tcp` or `grpc` | `type` |
| `pools.NAME.health_check` | a time of up to 60 without a unit | seconds |
| `pools.NAME.health_check` | `interval_seconds: 90`, `timeout_ms: 500` | `interval: 90s`, `timeout: 500ms` |
| `health_check`, `tls`, `sticky`, `retry` | `enabled: true` | nothing |"""

# Sections with the same keys share one description. This table chooses the section that gets the description. By
# default, the first of these sections gets it.
_DESCRIBED_AT: dict[type[Base], str] = {
    BindForm: "listeners.NAME.bind[]",
    Match: "routes[].match",
    RouteHeaders: "listeners.NAME.headers",
    HeaderEdits: "listeners.NAME.headers.request",
}

# These sections list only the keys in which they differ from another section, like those that inherit from it.
_SIBLINGS: dict[type[Base], type[Base]] = {Oidc: Jwt}

_LAST_SENTENCE = r"((?:(?!\. ).)+)\.$"


def _label(annotation: Any, metadata: list[Any]) -> str:
    """Return the type of a value in the form that docs/reference/configuration.md uses."""
    for marker in metadata:
        if isinstance(marker, Kind):
            return marker.label
    if hasattr(annotation, "__metadata__"):
        return _label(annotation.__origin__, list(annotation.__metadata__))
    forms = get_args(annotation)
    if {get_origin(form) for form in forms} == {dict, list}:
        return ", or ".join(_label(form, []) for form in reversed(forms))
    kind, inner = element(annotation)
    if kind == "list":
        return f"list of {_plural(inner)}"
    if kind == "dict":
        return f"mapping of names to {_plural(inner)}"
    if kind == "model":
        return "section, or off" if any(isinstance(marker, OrOff) for marker in metadata) else "section"
    return next(_label(None, list(part.__metadata__)) for part in (annotation, *get_args(annotation)) if _marked(part))


def _marked(part: Any) -> bool:
    return any(isinstance(marker, Kind) for marker in getattr(part, "__metadata__", ()))


def _plural(inner: Any) -> str:
    return "sections" if element(inner)[0] == "model" else f"{_label(inner, [])}"


def _default(field: FieldInfo) -> str:
    if field.is_required():
        return "*unset*" if DERIVED in field.metadata else "*required*"
    if field.default is PydanticUndefined:
        return "*see its keys*" if element(field.annotation)[0] == "model" else "*empty*"
    if field.default is None:
        return "*unset*"
    if isinstance(field.default, bool):
        return f"`{str(field.default).lower()}`"
    if isinstance(field.default, dict) and field.default:
        return f"`{{{', '.join(f'{name}: {value}' for name, value in field.default.items())}}}`"
    if isinstance(field.default, list):
        return f"`[{', '.join(map(str, field.default))}]`"
    return f"`{field.default}`" if field.default != "" else '`""`'


def _default_and_description(field: FieldInfo) -> tuple[str, str]:
    """Return both cells. A last sentence about the default, such as "Unset: ..." or "5s: ...", moves to the first."""
    default = _default(field)
    description = re.sub(r"\(see docs/([\w-]+/[\w-]+\.md)\)", r"([details](../\1))", field.description or "")
    if default in ("*unset*", "*empty*"):
        if note := re.search(f" (?:Unset|Empty): (?!only possible){_LAST_SENTENCE}", description):
            return note[1], description[: note.start()]
    elif reason := re.search(rf"(?<=\.) (?:These|{re.escape(default.strip('`'))}): {_LAST_SENTENCE}", description):
        return f"{default}: {reason[1]}", description[: reason.start()]
    return default, description


def _short_label(label: str) -> str:
    """Return the short form of a type, such as "a, b or c" for "a or b or c"."""
    if label == "true or false":
        return "boolean"
    return label.replace(" or ", ", ", max(label.count(" or ") - 1, 0)) if "," not in label else label


def _cell(text: str) -> str:
    return text.replace("|", "\\|")


def _link(text: str, place: str) -> str:
    anchor = re.sub(r"[^\w\- ]", "", place.lower()).replace(" ", "-")
    return f"[{text}](#{anchor})"


def _inside(path: str, name: str, field: FieldInfo) -> tuple[str, type[Base]] | None:
    """Return the place and the model of the section at the key `name`, or None if it has no section."""
    kind, inner = element(field.annotation)
    suffix = {"list": "[]", "dict": ".NAME"}.get(kind, "")
    if kind in ("list", "dict"):
        kind, inner = element(inner)
    return (f"{path}{name}{suffix}", inner) if kind == "model" else None


def _places(path: str, model: type[Base], described_at: dict[type[Base], str]) -> Iterator[tuple[str, type[Base]]]:
    """Yield the place and model of each section inside `model`.

    The function also records in `described_at` where each model is described.
    """
    for name, field in model.model_fields.items():
        inside = _inside(path, name, field)
        # Conditions can contain conditions, which need no entry of their own.
        if inside is None or issubclass(model, inside[1]):
            continue
        place, inner = inside
        yield place, inner
        if described_at.setdefault(inner, place) == place:
            yield from _places(f"{place}.", inner, described_at)


def _list(places: list[tuple[str, type[Base]]], described_at: dict[type[Base], str]) -> Iterator[str]:
    yield "| section | sections inside it |"
    yield "|---|---|"
    for _, group in groupby(places, key=lambda one: one[0].partition(".")[0]):
        (first, model), *others = group
        links = [_link(f"`{place.removeprefix(f'{first}.')}`", described_at[inner]) for place, inner in others]
        yield f"| {_link(f'`{first}`', described_at[model])} | {', '.join(links) or '-'} |"


def _shared_keys(model: type[Base], described_at: dict[type[Base], str]) -> tuple[list[str], str]:
    """Return the keys of `model` that another section describes, and a sentence that links to it."""
    if sibling := _SIBLINGS.get(model):
        theirs = {name: field.description for name, field in sibling.model_fields.items()}
        names = [name for name, field in model.model_fields.items() if theirs.get(name) == field.description]
        keys = ", ".join(f"`{name}`" for name in names)
        place = described_at[sibling]
        return names, f"The keys {keys} are as in {_link(f'`{place}`', place)}. The others are:"
    if parent := next((each for each in model.__mro__[1:] if each in described_at), None):
        place = described_at[parent]
        return list(parent.model_fields), f"This section has all keys of {_link(f'`{place}`', place)}, and these:"
    return [], ""


def _section(path: str, model: type[Base], described_at: dict[type[Base], str]) -> Iterator[str]:
    yield f"\n## {path or 'The file'}\n"
    yield " ".join((model.__doc__ or "").split())
    if example := BY_PLACE.get(path.removesuffix("[]").removesuffix(".NAME")):
        yield f"\nFor example: `{example}`"
    shared, sentence = _shared_keys(model, described_at)
    if shared:
        yield f"\n{sentence}"
    yield "\n| key | type | default | description |"
    yield "|---|---|---|---|"
    for name, field in model.model_fields.items():
        if name in shared:
            continue
        label = _cell(_short_label(_label(field.annotation, field.metadata)))
        inside = _inside(f"{path}." if path else "", name, field)
        if inside is not None:
            label = _link(label, described_at[inside[1]])
        default, description = _default_and_description(field)
        yield f"| `{name}` | {label} | {_cell(default)} | {_cell(description)} |"


def _aliases(described_at: dict[type[Base], str]) -> Iterator[str]:
    yield "\nThese keys have other names, which follow in brackets:\n"
    for model, keys in ALIASES.items():
        place = f"`{described_at[model]}`" if model is not File else "The file"
        names = {name: list(aliases) for name, aliases in keys.items()}
        for word, (outer, inner) in NESTED.get(model, {}).items():
            names.setdefault(f"{outer}.{inner}", []).append(word)
        entries = (f"`{name}` ({', '.join(f'`{word}`' for word in words)})" for name, words in names.items())
        line = f"- {place}: {', '.join(entries)}."
        if wrappers := WRAPPERS.get(model):
            line += f" Its keys may also be inside {' or '.join(f'`{word}`' for word in wrappers)}."
        yield line


def reference() -> str:
    described_at = dict(_DESCRIBED_AT)
    places = list(_places("", File, described_at))
    # The sections that nearly every file has come first.
    places.sort(key=lambda one: not one[0].startswith(("listeners", "routes", "pools")))
    lines = [_HEAD, *_list(places, described_at), _VALUES.rstrip(), *_section("", File, described_at)]
    for place, model in places:
        if described_at[model] == place:
            lines += _section(place, model, described_at)
    lines += [_SPELLINGS, *_aliases(described_at)]
    return "\n".join(lines) + "\n"
