"""Django with psycopg. As a program, it waits in a long query, which the server must not finish."""

import django
from balancer_client import LockLostError, blocking
from django.conf import settings
from django.db import connection, models

from cut_off.leader import DATABASE, NAME, TERMS, note

host, port = DATABASE.split(":")
database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "tester", "HOST": host, "PORT": port}
settings.configure(DATABASES={"default": database})
django.setup()


class Mail(models.Model):
    is_recorded = models.BooleanField(default=False)

    class Meta:
        app_label = "shop"


if __name__ == "__main__":
    try:
        with blocking.Coordination().election(NAME, **TERMS), connection.cursor() as cursor:
            while True:
                note()
                cursor.execute("SELECT pg_sleep(600)")
    except LockLostError:
        connection.cursor().execute("SELECT 1")
        note("stopped")
