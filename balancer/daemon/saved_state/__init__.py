"""State that survives a restart: decisions, and the `session_secret` and `session_history` of sticky sessions.

`applied_decisions` has the changes in use. The `state_folder` has a `saved_file` for each thing that must survive a
reboot, and takes over `earlier_files` once. Its `site_mark` identifies it after the file has moved.
`old_formats` converts what earlier releases have saved. `cache_file` serves the caches in the runtime folder.
"""
