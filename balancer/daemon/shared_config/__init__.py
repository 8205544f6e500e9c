"""Shared configurations: the parts that `balancer config push` stores in the cluster, for `include: [cluster:NAME]`.

docs/internals/life-of-a-reload.md follows a push through these modules.
"""
