"""A busy leader loses its key at random moments. It prints the number of losses, and of jobs that were split."""

import logging
import random
import sys
import threading

from balancer_client import LockLostError, blocking
from django.db import connection

from cut_off.django_orm import Mail

logging.disable(logging.WARNING)
client = blocking.Coordination(timeout=90)
rng = random.Random(1)
with connection.schema_editor() as schema:
    schema.create_model(Mail)
session = connection.connection

losses = 0
while losses < int(sys.argv[1]):
    try:
        with client.election("busy") as leadership:
            threading.Timer(rng.uniform(0.1, 0.15), client.delete, [leadership.key]).start()
            while True:
                mail = Mail.objects.create()
                for _ in range(2):
                    Mail.objects.get(pk=mail.pk)
                Mail.objects.filter(pk=mail.pk).update(is_recorded=True)
    except LockLostError:
        losses += 1
    Mail.objects.exists()  # a broken connection raises here
assert connection.connection is session
print(losses, Mail.objects.filter(is_recorded=False).count())
connection.cursor().execute("DROP TABLE shop_mail")
