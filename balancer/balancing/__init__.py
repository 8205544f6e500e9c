"""The choice of a backend for each attempt. Decisions only, no I/O.

`strategy` is the interface of all strategies, and each of them has a module. `pool` lists them and has the backends,
and `room` decides when a backend is full. `queue_order` and `queue_board` decide which waiting request gets a free
backend, and `queue_tables` has the memory that workers share for this. `patience` learns when waiting clients give up,
and `hedge_delay` when a response is late. `overload` finds a limit for pools without `max_connections`.
`pool_watch` holds back silent backends, on the evidence of `waiters`.
"""
