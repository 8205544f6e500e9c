"""The daemon's processes: the supervisor, its workers and the cluster member. These processes use the other packages.

Start with `startup` and `supervisor`, which has the life of a daemon. `components` builds the rest, and `part` has
their lifecycle. Each other task has a folder, whose `__init__.py` describes it.
`pyproject.toml` has their layers.

A daemon imports all code at its start, so modules may move between versions. Only entry points must keep their names,
because a running daemon starts them by name after the package was replaced: `worker`, `member`, `load_config`,
`order_certificates`, `functions/runner.py` and `balancer.protocols.logins.check_keys`.
"""
