"""docs/reference/configuration.md is complete."""

import re
from pathlib import Path

from tests.docs.config_reference import reference

PAGE = Path(__file__).parents[3] / "docs/reference/configuration.md"


def test_every_row_has_its_four_cells() -> None:
    keys, _, _ = reference().partition("## Other spellings")
    rows = [line for line in keys.splitlines() if line.startswith("| `")]
    assert len(rows) > 80
    for row in rows:
        cells = row.replace("\\|", "").strip("|").split("|")
        assert len(cells) == 4, row
        assert all(cell.strip() for cell in cells), row


def test_each_section_is_described_once() -> None:
    sections = reference().split("\n## ")[1:]
    headings = [section.partition("\n")[0] for section in sections]
    assert len(set(headings)) == len(headings)
    rows = [tuple(re.findall(r"^\| `.*", section, re.MULTILINE)) for section in sections]
    tables = [table for table in rows if table]
    assert len(set(tables)) == len(tables)


def test_every_section_is_in_the_list_at_the_top_and_linked_from_its_key() -> None:
    _, listed, *sections = reference().split("\n## ")
    assert listed.startswith("Sections")
    for place in ("listeners.NAME", "routes[]", "log"):
        assert f"| [`{place}`](#" in listed
    assert "[`tls.acme.external_account`](#listenersnametlsacmeexternal_account)" in listed
    rows = [row for section in sections for row in re.findall(r"^\| `.*", section, re.MULTILINE)]
    kinds = [row.split(" | ")[1] for row in rows]
    assert [kind for kind in kinds if re.search(r"\bsections?\b", kind) and "](#" not in kind] == []
