"""The supervisor's part of the cache. `balancer/cache/store/` has the store itself.

`open_store` connects the index with the workers. `shared_cache` keeps the store open while a route needs it, and passes
the store to the successor in an upgrade.
"""
