"""Reads a Caddyfile (https://caddyserver.com/docs/caddyfile/concepts) into sites and their directives.

Each import is replaced by the snippet or the file that it names.
"""

import os
import re
from collections.abc import Iterable
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from balancer.config.checks.foreign_variables import translated
from balancer.config.model.value_names import is_known
from balancer.migration.plan import MigrationError, Place, Plan
from balancer.migration.source_files import SourceFiles, refuse_template
from balancer.migration.variables import Environment, filled, has_reference, readable, stand_in
from balancer.migration.words import Word, tracked, use

_DEPTH_MAX: Final = 20  # the maximum depth of nested imports and blocks
# This limit stops snippets that import each other endlessly. Real files have far fewer imports.
_IMPORTS_MAX: Final = 10_000
_VARIABLE: Final = re.compile(r"(^[ \t]*)?\{(?:\$|env\.)([A-Za-z_]\w*)(?::([^}]*))?\}([ \t]*$)?", re.MULTILINE)
"""A reference to a variable. If it is alone on its line, the match includes the spaces around it."""
_PLACEHOLDER: Final = re.compile(r"\{([a-z][\w.-]*)\}")
_OPTIONAL_QUERY: Final = re.compile(r"\{(?:\?query|http\.request\.uri\.prefixed_query)\}$")
_ARGUMENT: Final = re.compile(r"\{args(?:\.|\[)(\d+)\]?\}")
_ALL_ARGUMENTS: Final = re.compile(r"\{args\[(\d*):(\d*)\]\}")
_BLOCK: Final = re.compile(r"\{block(?:s\.([^{}]+))?\}")
_WORD: Final = re.compile(
    r"""(?P<end>\n) | \\\n | \s | \#[^\n]*
    | "(?P<quoted>(?:[^"\\]|\\.)*)"? | `(?P<raw>[^`]*)`?
    | <<(?P<mark>[\w-]+)\n(?P<lines>.*?)\n(?P<indent>[ \t]*)(?P=mark)
    | (?P<plain>\S+)""",
    re.DOTALL | re.VERBOSE,
)
"""A word, or the space between two words. Quotes, backticks and heredocs may contain several lines."""


class Directive(Struct):
    """A directive, or a site with its addresses as `args`. `has_braces` distinguishes an empty block from no block.

    `is_reached`: the reader has translated the directive for some requests. `refusal` is why its part of the site must
    stay closed (see `leftovers`), or "".
    """

    name: str
    args: list[str]
    place: Place
    block: list[Directive] = field(default_factory=list)
    has_braces: bool = False
    is_reached: bool = False
    refusal: str = ""

    @property
    def inner(self) -> list[Directive]:
        """The lines of the block. `@a path /x` has the line `path /x`, like `@a { path /x }`."""
        return [Directive(self.args[0], self.args[1:], self.place, self.block)] if self.args else self.block


def read(files: SourceFiles, environment: Environment) -> tuple[list[Directive], list[Directive]]:
    """Return the global options and the sites, both with the content of imported files. Raises MigrationError."""
    reader = _Reader(files, environment)
    found = reader.directives(reader.lines(files.main), [], [], at_top=True)
    for each in found:
        each.args = [part for word in (each.name, *each.args) for part in word.split(",") if part]
    sites = [replace(each, name="site") for each in found if each.args and not each.name.startswith("&(")]
    return [line for each in found if not each.args for line in each.block], sites


class _Reader:
    def __init__(self, files: SourceFiles, environment: Environment) -> None:
        self._files = files
        self._environment = environment
        self._snippets: dict[str, list[Directive]] = {}
        self._imports = 0

    def lines(self, path: str) -> list[Directive]:
        """Return the lines of a file, each with its block."""
        name, text = self._files.name(path), self._files.read(path)
        refuse_template(re.sub(r"(?m)^[ \t]*#.*", "", text), name)
        whole = Directive("", [], Place(name, 1))
        blocks, number = [whole], 1
        line: Directive | None = None
        for found in _WORD.finditer(_VARIABLE.sub(self._variable, text)):
            kind, plain = found.lastgroup, found["plain"]
            if kind == "end" or plain == "}":
                if plain and len(blocks) == 1:
                    raise MigrationError(f"{name}:{number}: this brace closes no block")
                blocks = blocks[:-1] if plain else blocks
                if line is None or len(blocks) > 1 or not [line.name, *line.args][-1].endswith(","):
                    line = None  # after a comma, the next line has further addresses of the site
            elif kind is not None:
                if line is None:
                    line = Directive("" if plain == "{" else _content(found), [], Place(name, number))
                    blocks[-1].block.append(line)
                elif plain != "{":
                    line.args.append(_content(found))
                if plain == "{":
                    line.has_braces = True
                    blocks, line = [*blocks, line], None
            number += found[0].count("\n")
        if len(blocks) > 1:
            raise MigrationError(f"{name}:{blocks[1].place.line}: this block has no closing brace")
        return whole.block

    def directives(
        self, lines: list[Directive], args: list[str], block: list[Directive], depth: int = 0, *, at_top: bool = False
    ) -> list[Directive]:
        """Return the directives in `lines`, including those of imports.

        If `lines` come from an `import` directive, `args` and `block` are its arguments and its block. `at_top` means
        that `lines` contain sites and global options.
        """
        found: list[Directive] = []
        rest = iter(lines)
        for line in rest:
            words = [new for word in (line.name, *line.args) for new in _with_arguments(word, args)]
            name, shown = "".join(words[:1]), " ".join(words)
            if name in ("rewrite", "try_files"):  # for a new target, both forms keep the query
                words = [_OPTIONAL_QUERY.sub("?{query}", word) for word in words]
            place = replace(line.place, text=shown if len(shown) <= 80 else f"{shown[:77]}...")
            if depth > _DEPTH_MAX:
                raise MigrationError(f"{place}: blocks or imports are nested more than {_DEPTH_MAX} times")
            if at_top and re.fullmatch(r"\(.*\)", name):
                self._snippets[name[1:-1]] = line.block
                continue
            # In a file with only one site, the site needs no braces.
            inner = line.block if line.has_braces or not at_top or name == "import" else list(rest)
            own = self.directives(inner, args, block, depth + 1)
            if name == "import":
                imported = self._imported("".join(words[1:2]), place, depth)
                if not imported and "*" in words[1] and not self._files.has_folder(filled(words[1])):
                    absent = Directive("import", [], place)  # the tables of directives have its note
                    found.append(Directive("", [], place, [absent]) if at_top else absent)
                found += self.directives(imported, words[2:], own, depth + 1, at_top=at_top)
            elif part := _BLOCK.fullmatch(name):
                chosen = [each for one in block if one.name == part[1] for each in one.block] if part[1] else block
                found += self.directives(chosen, args, [], depth + 1)  # each copy has its own marks
            else:
                found.append(Directive(Word(name), tracked(words[1:]), place, own))
        return found

    def _imported(self, name: str, place: Place, depth: int) -> list[Directive]:
        self._imports += 1
        if depth == _DEPTH_MAX or self._imports > _IMPORTS_MAX:
            raise MigrationError(f"{place.file}:{place.line}: {name} imports itself; remove this import")
        name = filled(name)
        if name in self._snippets:
            return self._snippets[name]
        folder = os.path.dirname(place.file)  # Caddy starts a relative path at the file that imports it
        paths = self._files.included(os.path.join(folder, name)) if folder else []
        lines = [each for path in paths or self._files.included(name) for each in self.lines(path)]
        if not lines and self._files.exists_outside(name):
            raise MigrationError(f"{place.file}:{place.line}: the files {name} {self._files.why_missing(name)}")
        if not lines and not any(sign in name for sign in "*?"):
            raise MigrationError(f"{place.file}:{place.line}: there is no snippet or file {name}; add it")
        return lines

    def _variable(self, found: re.Match[str]) -> str:
        """Convert a variable of Caddy into a variable reference for our configuration.

        If the value or the default has several words, or if the variable is alone on its line, return the value itself.
        """
        start, name, default, end = (part or "" for part in found.groups())
        value = self._environment.value(name)
        if found[1] is not None and found[4] is not None and found.string[: found.start()].strip():
            return self._environment.copy(name, default)
        is_quoted = found.string.count('"', found.string.rfind("\n", 0, found.start()) + 1, found.start()) % 2 == 1
        if re.search(r"\s", value if is_quoted else value + default):
            return start + self._environment.copy(name, default) + end
        return start + self._environment.reference(name, default, stand_in(name)) + end


def inside(directives: Iterable[Directive]) -> Iterable[Directive]:
    """Yield each directive, and the lines of all blocks inside it."""
    for each in directives:
        yield each
        yield from inside(each.block)


def use_all(*directives: Directive) -> None:
    """Mark all words of the directives and their blocks. The caller has translated all of them, or added a note."""
    for each in inside(directives):
        use(each.name, *each.args)


def with_values(text: str) -> tuple[str, list[str]]:
    """Return `text` with our placeholders, and the placeholders that have no counterpart."""
    text = text.replace("{query}", "{http.request.uri.query}")  # ours has the question mark
    made, unknown = translated(text.replace("$", "$$").replace("%[", "%[]"))  # for Caddy, $host and %[src] are texts
    made = made.replace("%[]", "%[").replace("$$", "$")
    return made, unknown or [found[0] for found in _PLACEHOLDER.finditer(made) if not is_known(found[1])]


def size(text: str) -> int | None:
    """Return the bytes of a size, or None if `text` is no size. For Caddy, 1 MB is 1,000,000 bytes."""
    found = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?) ?([kmgt]?)(i?)b?", filled(text).lower())
    if found is None:
        return None
    base = 1024 if found[3] else 1000
    return int(float(found[1]) * base ** " kmgt".index(found[2]))


def note_fixed(text: str, plan: Plan) -> None:
    """Note that the result has the present values of the variables in `text`, and no references to them."""
    if has_reference(text):
        plan.remark(f"{readable(text)} is written as {filled(text)}. For another value, set it and import again.")


def _with_arguments(word: str, args: list[str]) -> list[str]:
    """Return the words that replace `word` in a snippet. `{args[0]}` becomes the first argument of the import."""
    if several := _ALL_ARGUMENTS.fullmatch(word):
        return args[int(several[1] or 0) : int(several[2]) if several[2] else None]
    return [_ARGUMENT.sub(lambda found: "".join(args[int(found[1]) :][:1]), word)]


def _content(word: re.Match[str]) -> str:
    """Return the text of a word without its quotes, or of a heredoc without its indentation."""
    if word["mark"]:
        return re.sub(f"^{word['indent']}", "", word["lines"], flags=re.MULTILINE)
    return word["raw"] if word["raw"] is not None else (word["quoted"] or word["plain"] or "").replace('\\"', '"')
