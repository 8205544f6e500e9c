"""Compares the documentation with the code: links, paths, commands, keys and defaults of the configuration."""

import re
from collections.abc import Callable, Iterator
from importlib import import_module
from pathlib import Path

import click
import pytest

from balancer.cli.main import _COMMANDS, main
from balancer.config.load import load
from balancer.config.schema.base import Base, element
from balancer.config.schema.file import File
from balancer.errors import ConfigError
from balancer.telemetry.events import EVENTS
from balancer.version import RELEASE

PROJECT = Path(__file__).resolve().parent.parent.parent
_FOLDERS = ("docs", "config", "loadtest", "tests")
_OF_OTHER_VERSIONS = PROJECT / "tests" / "released"
PAGES = sorted(
    [
        *PROJECT.glob("*.md"),
        *(
            page
            for folder in _FOLDERS
            for page in (PROJECT / folder).rglob("*.md")
            if _OF_OTHER_VERSIONS not in page.parent.parents
        ),
    ]
)


def label(path: Path) -> str:
    """The path of a page, relative to the root of the project."""
    return path.relative_to(PROJECT).as_posix()


def without_code(text: str) -> str:
    """The text without its fenced code blocks."""
    return re.sub(r"^```.*?^```", "", text, flags=re.DOTALL | re.MULTILINE)


def anchors(text: str) -> set[str]:
    """The anchors that GitHub makes for the headings of a page."""
    headings = re.findall(r"^#+ (.+)$", without_code(text), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def fenced(text: str, language: str) -> list[str]:
    """The fenced code blocks in this language."""
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.DOTALL | re.MULTILINE)


def texts() -> Iterator[tuple[Path, str]]:
    """Every page with its text."""
    return ((page, page.read_text(encoding="utf-8")) for page in PAGES)


def command_lines(text: str) -> Iterator[list[str]]:
    """The words of every `balancer ...` command, in shell blocks and in code type."""
    lines = [line for block in fenced(text, "(?:sh|console|bash)") for line in block.splitlines()]
    lines += re.findall(r"`((?:[\w./]*/)?balancer [^`\n]+)`", without_code(text))
    for line in lines:
        for part in re.split(r"&&|\|\||;|(?<!\w)#", line):
            found = re.match(r"\s*(?:\$ )?(?:[\w./]*/)?balancer\s+(.*)", part)
            if found:
                yield found[1].split()


def broken_links(page: Path, text: str) -> Iterator[str]:
    """Links of a page to files and headings that do not exist. Tests do not follow links to other hosts."""
    for target in re.findall(r"\]\(([^)\s]+)\)", without_code(text)):
        if not re.match(r"[a-z]+:", target):
            path, _, anchor = target.partition("#")
            there = (page.parent / path).resolve() if path else page
            if not there.exists() or (anchor and anchor not in anchors(there.read_text(encoding="utf-8"))):
                yield target


def test_links_have_existing_targets() -> None:
    assert [(label(page), link) for page, text in texts() for link in broken_links(page, text)] == []


def test_the_readme_names_the_last_release() -> None:
    assert f"The last release is {RELEASE}. " in (PROJECT / "README.md").read_text(encoding="utf-8")


def test_each_release_in_the_changelog_has_its_sections_in_order() -> None:
    order = ["Highlights", "Steps to take", "Security", "What an upgrade changes", "Fixed"]
    for release in (PROJECT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## "):
        sections = re.findall(r"^### (.+)", release, re.MULTILINE)
        assert sections == [name for name in order if name in sections]
        highlights = release.partition("### Highlights")[2].partition("\n### ")[0]
        assert highlights.count("\n- ") <= 5


def test_documented_paths_exist() -> None:
    path = re.compile(r"`((?:balancer|config|docs|loadtest|tests)/[\w./-]*)`")
    named = [(label(page), name) for page, text in texts() for name in path.findall(without_code(text))]
    assert named
    assert [(page, name) for page, name in named if not (PROJECT / name).exists()] == []


def test_the_code_paths_in_the_architecture_page_name_existing_functions() -> None:
    text = (PROJECT / "docs/internals/architecture.md").read_text(encoding="utf-8")
    steps = re.findall(r"^\d\. `([\w/.]+)`: `([\w.]+)`", text, re.M)
    assert steps
    for path, name in steps:
        source = (PROJECT / path).read_text(encoding="utf-8")
        assert re.search(rf"def {name.rpartition('.')[2]}\b", source), f"{path} has no {name}"


def wrong_commands(text: str) -> Iterator[str]:
    """Commands and options in a text that `balancer` does not have."""
    for words in command_lines(text):
        name = words[0].strip("`")
        if name.startswith("-") or name.isupper():
            continue
        if name not in _COMMANDS:
            yield name
            continue
        command = import_module(f"balancer.cli.{_COMMANDS[name].module}").command
        words = words[: words.index("--")] if "--" in words else words  # what follows belongs to another command
        context = click.Context(command, parent=click.Context(main))
        while isinstance(command, click.Group) and len(words) > 1 and (part := command.get_command(context, words[1])):
            command = part
            words.pop(1)
        known = {option for parameter in command.get_params(context) for option in parameter.opts} | {"-h"}
        given = {word.strip("[]").partition("=")[0] for word in words[1:] if word.strip("[]").startswith("-")}
        yield from (f"{name} {option}" for option in given - known)


def test_documented_commands_exist_with_their_options() -> None:
    assert [(label(page), wrong) for page, text in texts() for wrong in wrong_commands(text)] == []


def test_yaml_examples_are_valid_configurations() -> None:
    """A block with listeners is a whole file. Any other block is a part, and replaces the same keys of a whole file."""
    wrong = []
    for page, text in texts():
        for number, block in enumerate(fenced(text, "yaml"), 1):
            whole = block if re.search(r"^listeners:", block, re.MULTILINE) else completed(block)
            try:
                load(whole.encode(), f"{label(page)}, YAML block {number}", {"CHAT_WEBHOOK": "https://chat.test/hook"})
            except ConfigError as error:
                wrong.append(str(error))
    assert wrong == []


def completed(part: str) -> str:
    """A whole configuration that contains this part of a file."""
    rest = {
        "listeners": 'listeners: {web: {bind: "127.0.0.1:8080"}}\n',
        "routes": "routes: [{name: all, respond: {status: 204}}]\n",
        "pools": 'pools: {web: {backends: ["127.0.0.1:9001"]}}\n',
    }
    if "php: php" in part:
        rest["pools"] = 'pools: {php: {fastcgi: {}, backends: ["127.0.0.1:9000"]}}\n'
    return part + "".join(text for key, text in rest.items() if not re.search(rf"^{key}:", part, re.MULTILINE))


def schema_paths() -> set[str]:
    """Every key of the configuration, as parent.child and without its parent."""
    found: set[str] = set()

    def walk(model: type[Base], seen: tuple[type[Base], ...]) -> None:
        for name, field in model.model_fields.items():
            found.add(name)
            kind, inner = element(field.annotation)
            while kind in ("list", "dict"):
                kind, inner = element(inner)
            if kind == "model" and inner not in seen:
                found.update(f"{name}.{child}" for child in inner.model_fields)
                walk(inner, (*seen, inner))

    walk(File, (File,))
    return found


def test_documented_configuration_keys_exist() -> None:
    """In documents a key is written with its parent: `limits.head_bytes`."""
    known = schema_paths()
    parents = {path.partition(".")[0] for path in known if "." in path}
    known |= EVENTS.keys()  # which are written in the same way
    unknown = [
        (label(page), key)
        for page, text in texts()
        for key in re.findall(r"`([a-z_0-9]+\.[a-z_0-9]+)`", without_code(text))
        if key.partition(".")[0] in parents and key not in known and not key.endswith((".yaml", ".pem", ".py"))
    ]
    assert unknown == []


def schema_defaults() -> dict[str, set[str]]:
    """The defaults of every key, by the name of the key without its parents."""
    found: dict[str, set[str]] = {}
    models, seen = [File], set[type[Base]]()
    while models:
        model = models.pop()
        if model in seen:
            continue
        seen.add(model)
        for name, field in model.model_fields.items():
            found.setdefault(name, set()).add(str(field.default))
            kind, inner = element(field.annotation)
            while kind in ("list", "dict"):
                kind, inner = element(inner)
            if kind == "model":
                models.append(inner)
    return found


def test_defaults_in_the_docs_equal_the_defaults_of_the_schema() -> None:
    """In documents, the default of a key follows in brackets: `queue_timeout` (5 s)."""
    known, named, wrong = schema_defaults(), 0, []
    for page in PAGES:
        for key, value in re.findall(r"`([a-z_0-9.]+)` \((\d[^)]*)\)", page.read_text(encoding="utf-8")):
            name = key.rpartition(".")[2]
            if name in known:
                named += 1
                short = value.partition(", ")[0].replace(" ", "").replace(",", "").replace("min", "m")
                wrong += [] if short in known[name] else [f"{label(page)}: {key} ({value})"]
    assert wrong == []
    assert named


@pytest.mark.parametrize(
    ("check", "text"),
    [
        (lambda text: broken_links(PROJECT / "README.md", text), "[a](docs/nothing.md)"),
        (lambda text: broken_links(PROJECT / "README.md", text), "[a](docs/internals/testing.md#nothing)"),
        (wrong_commands, "`balancer dance`"),
        (wrong_commands, "```sh\nbalancer check --nothing\n```"),
    ],
)
def test_a_mistake_in_a_page_is_found(check: Callable[[str], Iterator[str]], text: str) -> None:
    assert list(check(text))


def test_the_page_about_patroni_shows_the_same_files_as_the_example() -> None:
    """The page shows the files of pg1. The files of the other machines differ only in their own name and addresses."""
    text = (PROJECT / "docs/how-to/patroni.md").read_text(encoding="utf-8")
    for name in ("balancer.yaml", "patroni.yaml"):
        first, *others = (
            (PROJECT / "config" / "patroni" / f"pg{number}" / name).read_text(encoding="utf-8") for number in (1, 2, 3)
        )
        assert f"\n{first}```\n" in text
        for number, other in enumerate(others, 2):
            changed = [pair for pair in zip(first.splitlines(), other.splitlines(), strict=True) if pair[0] != pair[1]]
            assert changed
            for line, found in changed:
                assert line.replace("pg1", f"pg{number}").replace("10.0.0.1:", f"10.0.0.{number}:") == found
