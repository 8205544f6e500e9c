"""The rollback fails, because the database is gone too. Its error replaces the interruption."""

import sys
import time
from contextlib import suppress

from balancer_client import LockLostError, blocking
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from cut_off.leader import DATABASE, NAME, TERMS, note

engine = create_engine(f"postgresql+psycopg://tester@{DATABASE}/postgres?client_encoding=utf8")


def job() -> None:
    with Session(engine) as session, session.begin():
        backend = session.scalar(text("SELECT pg_backend_pid()"))
        with engine.connect() as other:
            other.execute(text(f"SELECT pg_terminate_backend({backend}, 60000)"))
        while True:
            note()
            time.sleep(0.1)


try:
    with blocking.Coordination().election(NAME, **TERMS):
        while True:
            with suppress(Exception):
                try:
                    job()
                finally:
                    print("the job has ended with", repr(sys.exception()), flush=True)
except LockLostError:
    note("stopped")
