"""The HTTP cache: `rules` decides what is stored and sent, and `store` keeps responses in shared memory.

`balancer.proxy.cache` uses both in a worker, and `balancer.daemon.cache` in the supervisor.
"""
