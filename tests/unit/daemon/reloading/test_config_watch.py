"""Each change of the file counts once, as soon as two checks in a row find the same state."""

import asyncio
import os
from contextlib import closing
from pathlib import Path

import pytest

from balancer.daemon.loading import file_states
from balancer.daemon.loading.file_states import FileState
from balancer.daemon.reloading import config_watch
from balancer.daemon.reloading.config_watch import ConfigWatch, Look, look
from tests.support.running.polling import until
from tests.support.virtual.clock import SteppedLoop


def at(number: int) -> Look:
    return (("f", FileState(number, 0, 0, 0)),)


class Told:
    def __init__(self, first: Look) -> None:
        self.times = 0
        self.watch = ConfigWatch("", self.changed, lambda: True)
        self.watch.begin(first, 1001.0)

    def changed(self) -> None:
        self.times += 1

    def after(self, *looks: Look) -> int:
        for each in looks:
            self.watch.seen(each)
        return self.times


def test_a_changed_file_is_reported_when_two_checks_in_a_row_see_the_same_state() -> None:
    told = Told(at(1))
    assert told.after(at(1), at(1)) == 0
    assert told.after(at(2)) == 0
    assert told.after(at(2)) == 1
    assert told.after(at(2), at(2)) == 1


def test_a_file_that_is_still_being_written_does_not_count_as_changed() -> None:
    told = Told(at(1))
    assert told.after(at(2), at(3), at(4), at(5)) == 0
    assert told.after(at(5)) == 1


def test_a_briefly_missing_file_counts_as_changed_only_if_it_differs() -> None:
    told = Told(at(1))
    assert told.after(None, None, None) == 0
    assert told.after(at(1), at(1)) == 0, "the very same file"
    assert told.after(None, at(2), at(2)) == 1


def test_a_change_that_is_reverted_at_once_does_not_count() -> None:
    told = Told(at(1))
    assert told.after(at(2), at(1), at(1)) == 0


def test_a_file_modified_just_before_the_watch_began_is_reported_as_changed() -> None:
    """The file may have changed after the daemon read it and before the first check."""
    told = Told(None)
    old, new = at(1), (("f", FileState(1, 0, 10**12, 0)),)
    told.watch.begin(old, 1001.0)
    assert told.after(old, old) == 0
    told.watch.begin(new, 1001.0)
    assert told.after(new) == 1
    assert told.after(new, new) == 1


def test_every_way_to_change_a_file_is_noticed(tmp_path: Path) -> None:
    path = tmp_path / "f"
    assert look(str(path)) is None
    path.write_text("a")
    first = look(str(path))
    os.utime(path, ns=(0, 1))
    touched = look(str(path))
    (tmp_path / "g").write_text("a")
    os.utime(tmp_path / "g", ns=(0, 1))
    (tmp_path / "g").rename(path)
    replaced = look(str(path))
    path.write_text("ab")
    longer = look(str(path))
    assert len({first, touched, replaced, longer}) == 4


def test_repaired_permissions_are_noticed(tmp_path: Path) -> None:
    path = tmp_path / "f"
    path.touch(mode=0o000)
    unreadable = look(str(path))

    def is_noticed() -> bool:
        path.chmod(0o644)  # repeated, because the times of files move in ticks
        return look(str(path)) != unreadable

    asyncio.run(until(is_noticed, 10))


def test_a_replaced_link_in_a_parent_folder_is_noticed(tmp_path: Path) -> None:
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "f").write_text("a")
        os.utime(tmp_path / name / "f", ns=(0, 1))
    (tmp_path / "..data").symlink_to("one")
    (tmp_path / "f").symlink_to("..data/f")
    before = look(str(tmp_path / "f"))
    (tmp_path / "new").symlink_to("two")
    (tmp_path / "new").rename(tmp_path / "..data")
    assert look(str(tmp_path / "f")) != before
    (tmp_path / "..data").unlink()
    assert look(str(tmp_path / "f")) is None, "it leads nowhere"


def test_changes_of_included_files_are_noticed(tmp_path: Path) -> None:
    (tmp_path / "f").write_text("a")
    patterns = [str(tmp_path / "sites" / "*.yaml"), str(tmp_path / "one")]
    looks = [look(str(tmp_path / "f"), patterns)]
    (tmp_path / "sites").mkdir()
    (tmp_path / "sites" / "a.yaml").write_text("a")
    looks.append(look(str(tmp_path / "f"), patterns))
    (tmp_path / "sites" / "a.yaml").write_text("ab")
    looks.append(look(str(tmp_path / "f"), patterns))
    (tmp_path / "sites" / "a.yaml").rename(tmp_path / "sites" / "b.yaml")
    looks.append(look(str(tmp_path / "f"), patterns))
    (tmp_path / "one").write_text("a")
    looks.append(look(str(tmp_path / "f"), patterns))
    assert None not in looks
    assert len(set(looks)) == len(looks)


def test_changes_made_while_the_watch_was_off_do_not_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(config_watch, "EVERY", 0.001)
    monkeypatch.setattr(file_states, "BEFORE_FIRST_CHECK", 0.0)
    path = tmp_path / "f"
    path.write_text("a")
    times = 0
    wanted = True

    def changed() -> None:
        nonlocal times
        times += 1

    async def work() -> None:
        nonlocal wanted
        each = ConfigWatch(str(path), changed, lambda: wanted)
        running = asyncio.ensure_future(each.run())
        await asyncio.sleep(0.1)
        path.write_text("ab")
        await until(lambda: times >= 1, 10, pause=0.001)
        wanted = False
        await asyncio.sleep(0.05)
        path.write_text("abc")
        await asyncio.sleep(0.05)
        wanted = True
        await asyncio.sleep(0.1)
        assert times == 1
        path.write_text("abcd")
        await until(lambda: times >= 2, 10, pause=0.001)
        running.cancel()

    with closing(SteppedLoop()) as loop:
        working = loop.create_task(work())
        assert loop.run_until(working.done, 60)
        working.result()
