"""The Celery application, with a steady supply of tasks and a record of their results."""

from celery.signals import task_success

from shop.tasks import app, export

app.conf.beat_schedule = {"export": {"task": export.name, "schedule": 0.25, "options": {"expires": 5}}}


@task_success.connect
def record_result(result: int, **_: object) -> None:
    with open("celery.confirmed", "a") as file:
        file.write(f"{result}\n")
