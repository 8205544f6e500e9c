"""Each task of a part runs in its stage, and in no other."""

import asyncio
from functools import partial

from balancer.daemon.part import Part, Parts, Stage, Task, task
from tests.support.running.virtual_loop import run_virtually


def test_tasks_begin_and_end_with_their_stages() -> None:
    running: set[Stage] = set()

    async def work(stage: Stage) -> None:
        running.add(stage)
        try:
            await asyncio.Future()
        finally:
            running.remove(stage)

    async def play() -> None:
        parts, workers_started = Parts(), asyncio.Event()
        parts.include(*(Task(stage, "test", partial(work, stage)) for stage in Stage))
        all_tasks = asyncio.create_task(parts.run(workers_started))
        for step, expected in (
            (workers_started.set, {Stage.ALWAYS, Stage.IN_CHARGE}),  # the predecessor has not let go yet
            (parts.sole.set, {Stage.ALWAYS, Stage.IN_CHARGE, Stage.SOLE, Stage.SERVING}),
            (parts.retire, {Stage.ALWAYS, Stage.RETIRED}),
            (all_tasks.cancel, set()),
        ):
            step()
            await asyncio.sleep(1)
            assert running == expected

    run_virtually(play())


def test_a_part_has_its_marked_methods_as_tasks() -> None:
    class Watch(Part):
        @task(Stage.SOLE, "watch")
        async def run(self) -> None: ...

        async def look(self) -> None: ...

    watch = Watch()
    assert list(watch.tasks()) == [Task(Stage.SOLE, "watch", watch.run)]
