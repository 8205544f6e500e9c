"""The daemon's processes: the supervisor, its workers and the cluster member. These processes use the other packages.

Start with `starting` and `supervisor`, which has the life of a daemon. `components` creates and connects the rest. Each
other task has a folder, whose `__init__.py` describes it. `pyproject.toml` has their layers.

`worker`, `member`, `load_config` and `order_certificates` are entry points. They must keep their names, because a
running daemon starts them by name after the package was replaced. For the same reason, `names/` and `containers/`
forward the late imports of earlier releases to `sources`.
"""
