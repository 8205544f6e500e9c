"""State that survives a restart: the `live_changes` of operators, and the `session_secret` of sticky sessions.

`applied_live_changes` has the changes in use, and `saved_json` writes the files.
"""
