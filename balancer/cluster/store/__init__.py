"""Replicated state machine: etcd's key space with leases, transactions, watches, locks and elections.

It does no I/O. `state_machine` applies the commands. `tree` has the nodes of ZooKeeper's clients.
"""
