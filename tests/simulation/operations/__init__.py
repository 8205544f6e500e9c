"""Simulates an operator who maintains a cluster of real members under faults, as docs/how-to/manual-cluster.md
describes.

`python -m tests.simulation.operations --engine raft|paxos --seed N` repeats one history.
"""
