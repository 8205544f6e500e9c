"""Clients of a PostgreSQL that fails over: sessions that write, and sessions that are idle.

It runs as a program of its own, with the Python of Patroni, because that has a driver for PostgreSQL (libpq).
Arguments: the connection string, the table, and the numbers of writers and of idle sessions. It prints these lines:

    answered WRITER NUMBER TIME PROXY SERVER    the commit of this number was answered
    failed WRITER NUMBER TIME PROXY SERVER ...  the session ended; the number is not written again
    idle COUNT TIME                             so many idle sessions are connected

PROXY is the address to which the session was connected, and SERVER that of the database behind it, or - for both.
"""

import select
import sys
import threading
import time
from importlib import import_module
from typing import Any

try:
    driver: Any = import_module("psycopg2")
except ImportError:
    driver = import_module("psycopg")

_PACE = 0.1
_AGAIN = 0.5  # seconds until the next attempt to connect
_printing = threading.Lock()


def _say(*words: object) -> None:
    with _printing:
        print(*words, flush=True)


def _connect(address: str) -> tuple[Any, tuple[str, str]]:
    """Return a connection, with the addresses of the proxy and of the server."""
    connection = driver.connect(address)
    connection.autocommit = True
    with connection.cursor() as cursor:
        cursor.execute("SELECT host(inet_server_addr())")
        return connection, (connection.info.host, cursor.fetchone()[0])


def write(address: str, table: str, writer: int) -> None:
    """Insert 1, 2, 3, ..., each in a transaction of its own. No number is tried twice."""
    connection, path, number = None, ("-", "-"), 0
    while True:
        number += 1
        try:
            if connection is None:
                connection, path = _connect(address)
            with connection.cursor() as cursor:
                cursor.execute(f"INSERT INTO {table} VALUES (%s, %s)", (writer, number))
            _say("answered", writer, number, time.time(), *path)
        except driver.Error as error:
            _say("failed", writer, number, time.time(), *path, " ".join(str(error).split()))
            if connection is not None:
                connection.close()
            connection, path = None, ("-", "-")
            time.sleep(_AGAIN)
        time.sleep(_PACE)


def stay(address: str, connected: set[int], number: int) -> None:
    """Stay connected without a word. A server never sends anything to such a client, except that it leaves."""
    while True:
        try:
            connection, _ = _connect(address)
        except driver.Error:
            time.sleep(_AGAIN)
            continue
        connected.add(number)
        select.select([connection.fileno()], [], [])
        connected.discard(number)
        connection.close()


def main(address: str, table: str, writers: int, idle: int) -> None:
    """Run until the process is ended."""
    connected: set[int] = set()
    for number in range(writers):
        threading.Thread(target=write, args=(address, table, number), daemon=True).start()
    for number in range(idle):
        threading.Thread(target=stay, args=(address, connected, number), daemon=True).start()
    while True:
        if idle:
            _say("idle", len(connected), time.time())
        time.sleep(1)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
