"""The links from the manual to lines of the code. `python -m tests.docs.reference` repairs their lines.

A page defines each link at its end. The label of a link is `module.function` or `Class.method`.
"""

import ast
import re
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]
CONSENSUS = PROJECT / "docs/internals/consensus.md"
PAGES = (CONSENSUS, PROJECT / "docs/concepts/failing-backends.md")
LINK = re.compile(r"^\[`(?P<label>[\w.]+)`\]: (?P<path>\.\./\S+\.py)#L\d+$", re.MULTILINE)


def function_of(link: re.Match[str]) -> tuple[int, list[str]]:
    """Return the number of the first line of the linked function, and its lines. Raises LookupError."""
    path = PROJECT / link["path"].removeprefix("../../")
    source = path.read_text(encoding="utf-8")
    module = ast.parse(source)
    owners = {path.stem: module.body} | {node.name: node.body for node in module.body if isinstance(node, ast.ClassDef)}
    owner, _, name = link["label"].partition(".")
    for node in owners.get(owner, ()):
        if isinstance(node, ast.FunctionDef) and node.name == name:
            return node.lineno, source.splitlines()[node.lineno - 1 : node.end_lineno]
    raise LookupError(f"{link['path']} has no {link['label']}: correct the link in the manual")


def repaired(text: str) -> str:
    """Return the text with the current line number in each link."""
    return LINK.sub(lambda link: f"[`{link['label']}`]: {link['path']}#L{function_of(link)[0]}", text)


def repair_pages() -> None:
    for page in PAGES:
        page.write_text(repaired(page.read_text(encoding="utf-8")), encoding="utf-8")
