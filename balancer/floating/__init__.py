"""`floating_address`: one ready balancer holds the address. It needs no majority, and no running member.

`rules` decides, and `heartbeats` signs what the machines tell each other. Both do no I/O. They run in the `mover`, a
small process that acts through `local_network` or `provider`. `address` is the supervisor's part.
"""
