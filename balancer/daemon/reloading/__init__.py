"""Hot reload: `gather` collects `inputs`, `decide` makes a `plan`, and `apply` commits it. `reload` drives them.

`config_watch`, `replaced_files` and `network_watch` begin a change when a file has changed.
"""
