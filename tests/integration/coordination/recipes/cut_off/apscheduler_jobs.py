"""The jobs run in other threads, and the leader only waits."""

import threading

from apscheduler.schedulers.background import BackgroundScheduler
from balancer_client import LockLostError, blocking

from cut_off.leader import NAME, TERMS, note

scheduler = BackgroundScheduler(timezone="UTC")
scheduler.add_job(note, "interval", seconds=0.1)
try:
    with blocking.Coordination().election(NAME, **TERMS):
        scheduler.start()
        try:
            threading.Event().wait()
        finally:
            scheduler.shutdown()
except LockLostError:
    note("stopped")
