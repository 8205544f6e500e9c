"""Worker processes: their start, and the sockets and memory that they share.

`worker_main` is the program of a worker, and `shutdown` ends all workers. `ticket_secret` has the secret that lets
clients resume their TLS sessions at any worker.
"""
