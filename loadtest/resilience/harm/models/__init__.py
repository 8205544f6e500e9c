"""Models of nginx and HAProxy, with the settings of `loadtest/peers/capacity_*`. They are the campaign's control.

Invariant: they use the simulator's clock and records, but none of the balancer's decision code.
"""
