"""The store of the cache: responses in memory that all workers share. It knows nothing about HTTP.

`memory` is the shared memory. In a worker, `store` finds entries and asks for missing ones, `entry` reads one entry,
`fill` writes one, and `remembered` keeps the entries that the worker has used. In the supervisor, `index` answers the
workers, and `space` and `eviction` keep the size. `open_store` connects it with them, and `messages` has the messages
between both sides.
"""
