"""The limit of concurrency that an overloaded pool finds by itself. Decisions only, no I/O.

`waste` says when work is wasted and when the limit begins. `controller` says how high it is and when it ends.
`busy_pool` begins a limit when health checks time out, with a `window` for each backend.
`places` counts the attempts under the limit, and `long_pages` knows the requests that pass it. `limiter` joins these
parts for one worker, and agrees with the other workers through a `board`.
"""
