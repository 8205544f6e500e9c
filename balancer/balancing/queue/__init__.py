"""The queue of a pool whose backends are full. Decisions only, no I/O.

`order` ranks the requests of one worker. `board` combines all workers, in the shared memory of `tables`.
`patience` learns when waiting clients give up.
"""
