"""Starts one background job after the other, and ends at SIGTERM as a worker of gunicorn does."""

import signal
import sys
import time

from shop.background import start_report

signal.signal(signal.SIGTERM, lambda *_: sys.exit())
while True:
    if job := start_report():
        print(job.exception(), flush=True)
    time.sleep(0.5)
