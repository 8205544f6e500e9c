"""Applies a recipe of docs/internals/extending.md to a copy of the package."""

import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Mapping
from pathlib import Path

from tests.support.daemons.installation import Installation
from tests.support.daemons.queries import PATIENCE

PAGE = Path(__file__).resolve().parents[3] / "docs" / "internals" / "extending.md"

type Recipe = dict[str, tuple[str, str]]
"""The language and the text of each code block, by the path in its first line."""


def recipe(heading: str, renamed: Mapping[str, str]) -> Recipe:
    """The code blocks below a heading, with the words in `renamed` replaced."""
    section = PAGE.read_text(encoding="utf-8").split(f"## {heading}\n")[1].split("\n## ")[0]
    # With a name of its own, the example also applies to a package in which somebody has followed the recipe.
    for old, new in renamed.items():
        section = section.replace(old, new)
    blocks = re.findall(r"^ *```(\w+)\n *# (\S+)\n(.*?^ *)```", section, re.DOTALL | re.MULTILINE)
    assert len(blocks) == section.count("```") // 2
    return {path: (language, textwrap.dedent(f"{text}```").removesuffix("```")) for language, path, text in blocks}


def patched(source: str, diff: str) -> str:
    for hunk in diff.split("@@\n"):
        lines = hunk.splitlines(keepends=True)
        before, after = ("".join(line[1:] for line in lines if line[0] != other) for other in "+-")
        assert source.count(before) == 1, before
        source = source.replace(before, after)
    return source


def install(folder: Path, changes: Recipe) -> Installation:
    """A copy of the package with these changes."""
    copy = Installation(folder)
    copy.put("0.0.0")
    for compiled in list(copy.package.rglob("*.so")):
        module = compiled.name.partition(".")[0]
        if compiled.with_name(f"{module}.py").exists():  # a compiled data path would hide the changes
            compiled.unlink()
    for path, (language, text) in changes.items():
        file = folder / path
        file.write_text(patched(file.read_text(), text) if language == "diff" else text)
    return copy


def run(copy: Installation, *arguments: str, status: int = 0) -> str:
    command, environ = [sys.executable, *arguments], {**os.environ, **copy.environ}
    done = subprocess.run(command, cwd=copy.folder, env=environ, capture_output=True, text=True, timeout=PATIENCE)
    assert done.returncode == status, done.stdout + done.stderr
    return done.stdout + done.stderr
