"""Shared configurations: the parts that `balancer config push` stores in the cluster, for `include: [cluster:NAME]`.

The secrets of `balancer secret put` take the same way, as one further name.

docs/internals/life-of-a-reload.md follows a push through these modules.
"""
