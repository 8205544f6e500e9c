"""A hook of MkDocs: a file outside docs/ to which the manual links becomes a page of the site.

So the same links work in the repository and on the site.
"""

import html
import os
import re
from collections.abc import Iterator
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page

PROJECT = Path(__file__).resolve().parent.parent
DOCS = PROJECT / "docs"
# The path of a relative link, which is inline or defined at the end of a page.
_LINK = re.compile(r"(\]\(|^\[[^\]]+\]: )(?![a-z]+:)([^)#\s]+)", re.MULTILINE)
_sources: dict[str, Path] = {}  # by the place in the site


def _target(source: Path, link: str) -> Path:
    path = (source.parent / link).resolve()
    return path / "README.md" if path.is_dir() else path


def _place(path: Path) -> str:
    if path.is_relative_to(DOCS):
        return path.relative_to(DOCS).as_posix()
    name = path.relative_to(PROJECT).as_posix()
    return f"project/{name if path.suffix == '.md' else name + '.md'}"


def _linked(source: Path) -> Iterator[Path]:
    if source.suffix == ".md":
        for _, link in _LINK.findall(source.read_text(encoding="utf-8")):
            if (target := _target(source, link)).is_file():
                yield target


def _listing(path: Path) -> str:
    """Return a page with the text of a file. Its lines have anchors such as #L12, as on GitHub."""
    lines = html.escape(path.read_text(encoding="utf-8")).splitlines()
    code = "\n".join(f'<span id="L{number}"></span>{line}' for number, line in enumerate(lines, 1))
    return f"# {path.relative_to(PROJECT)}\n\n<pre><code>{code}</code></pre>\n"


def on_files(files: Files, config: MkDocsConfig) -> Files:
    _sources.clear()
    _sources.update({each.src_uri: DOCS / each.src_uri for each in files.documentation_pages()})
    unread = list(_sources.values())
    while unread:
        for target in _linked(unread.pop()):
            place = _place(target)
            if place not in _sources and not target.is_relative_to(DOCS):
                _sources[place] = target
                unread.append(target)
                text = target.read_text(encoding="utf-8") if target.suffix == ".md" else _listing(target)
                files.append(File.generated(config, place, content=text, inclusion=InclusionLevel.NOT_IN_NAV))
    return files


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    place = page.file.src_uri
    source = _sources[place]

    def moved(link: re.Match[str]) -> str:
        target = _target(source, link[2])
        if not target.is_file():
            return link[0]  # MkDocs reports it
        return link[1] + os.path.relpath(_place(target), os.path.dirname(place) or ".")

    return _LINK.sub(moved, markdown) if source.suffix == ".md" else markdown
