"""Every documented directive of nginx is in exactly one part of a table."""

from pathlib import Path

import pytest

from balancer.migration.directives import Directives
from balancer.migration.nginx.directives import HTTP, STREAM, UPSTREAM
from tests.support.samples.imported import Result, imported

DOCUMENTED = Path(__file__).with_name("documented.txt")


@pytest.mark.parametrize(("block", "table"), [("http", HTTP), ("upstream", UPSTREAM), ("stream", STREAM)])
def test_each_directive_has_one_entry(block: str, table: Directives) -> None:
    source, *lines = DOCUMENTED.read_text().splitlines()
    assert source.startswith("# https://")
    names = [line.split()[1] for line in lines if line.startswith(f"{block} ")]
    assert len(names) > 10
    parts = (table.translated, table.needless, table.missing, table.guards)
    assert [name for name in names if sum(name in part for part in parts) != 1] == []
    assert len({*parts[0], *parts[1], *parts[2], *parts[3]}) == sum(map(len, parts))


@pytest.mark.parametrize(
    ("text", "noted"),
    [
        ("charset utf-8;", False),
        ("charset koi8-r;", True),
        ("merge_slashes on;", False),
        ("merge_slashes off;", True),
        ("etag on;", False),
        ("etag off;", True),
        ("limit_rate 0;", False),
        ("real_ip_header X-Client;", True),
    ],
)
def test_a_directive_causes_a_note_only_if_its_value_differs_from_the_default(
    tmp_path: Path, text: str, noted: bool
) -> None:
    made: Result = imported(f"server {{ {text} location / {{ proxy_pass http://a:1; }} }}", tmp_path, "nginx.conf")
    assert (text.partition(" ")[0] in made.omissions) is noted
