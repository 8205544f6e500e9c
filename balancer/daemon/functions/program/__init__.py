"""What runs in a function's process: it imports the user's file, and answers the calls of workers.

- `main` starts and ends the process.
- `user_code` imports the user's modules, and `tracebacks` finds their lines in errors.
- `server` runs the calls, and `codec` reads and writes their messages.
- `watchdog` tells stuck calls from slow ones.
- `streams` prepares the output for the supervisor's log.
- `compressed_files` closes those that Python would leave incomplete at the exit.

Invariant: this package needs only the standard library of Python 3.9, and its own imports are relative.
"""
