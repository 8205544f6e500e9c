"""Random endings of tunnels, through a real balancer and real sockets.

The rule: all that the kernel has given the balancer from one side reaches the other side, if that side still reads.

- `draws` says who sends, reads and ends how, and what uvloop's transports cannot promise.
- `peers` has the sockets, and `campaign` plays and judges draws.
"""
