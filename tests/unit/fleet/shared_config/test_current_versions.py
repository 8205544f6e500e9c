"""After a restore, the balancers keep their newer configurations and secrets, and store them again."""

import asyncio

import pytest

from balancer.admin.shared_config import KEPT, Version
from balancer.config.reading.shared_parts import SECRETS
from balancer.fleet.keys import VERSIONS
from balancer.fleet.saved.saved_shared import Copy
from balancer.fleet.shared_config import current_versions
from balancer.fleet.shared_config.current_versions import CurrentVersions
from balancer.fleet.shared_config.secret_text import Secret, text_of
from balancer.fleet.shared_config.stored_versions import digest_of
from tests.unit.fleet.test_token_rotation import OLD
from tests.unit.fleet.virtual_store import Store, run, watching


def copy_of(name: str, last: int, author: str = "ann") -> Copy:
    def text(number: int) -> str:
        content = f"version {number} of {author}"
        return (
            text_of({f"key-{number}": Secret(content=content.encode(), salt="", number=number, time="", author=author)})
            if name == SECRETS
            else content
        )

    numbers = range(1, last + 1)[-KEPT:]
    return Copy(
        tuple(Version(number=n, digest=digest_of(text(n)), time="", author=author) for n in numbers), text(last)
    )


async def after_restore(store: Store, name: str, restored: Copy, *known: Copy | None) -> list[str]:
    """The balancers return one after the other. Returns their texts."""

    def balancer(copy: Copy | None) -> CurrentVersions:
        saved = {} if copy is None else {name: copy}
        return CurrentVersions(store.keys("n", token=watching(OLD)), saved, lambda: [name], asyncio.Event())

    await (await balancer(None).store_of(name)).commit(name, restored.history, restored.text, previous=None)
    balancers, tasks = [*map(balancer, known)], []
    for each in balancers:
        tasks.append(asyncio.create_task(each.run()))
        await asyncio.sleep(1)
    revision = (await store.client()[0].get(VERSIONS.at(name))).mod_revision
    await asyncio.sleep(5)
    assert (await store.client()[0].get(VERSIONS.at(name))).mod_revision == revision
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    assert not any(each.complaints for each in balancers)
    return [each.copies[name].text for each in balancers]


@pytest.mark.parametrize("name", ["site", SECRETS])
@pytest.mark.parametrize("numbers", [(4, 3, 1), (1, 3, 4), (2 * KEPT, 3)], ids=str)
def test_the_newest_version_wins(name: str, numbers: tuple[int, ...], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(current_versions, "JUMP_LEAST", 0)  # the revision of this store has not jumped

    async def scenario(store: Store) -> None:
        texts = await after_restore(store, name, copy_of(name, 2), None, *(copy_of(name, each) for each in numbers))
        assert set(texts) == {copy_of(name, max(numbers)).text}

    run(scenario)


@pytest.mark.parametrize("number", [5, 2 * KEPT])
def test_a_balancer_from_another_cluster_replaces_nothing(number: int) -> None:
    async def scenario(store: Store) -> None:
        theirs = copy_of("site", 2, "bob")
        assert await after_restore(store, "site", theirs, copy_of("site", number)) == [theirs.text]

    run(scenario)
