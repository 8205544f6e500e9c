"""The supervisor's part of the cache. `balancer/cache/store/` has the store itself."""
