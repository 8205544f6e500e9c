"""Finds the problems that `balancer status` shows.

`kinds` is their table, and `causes` has the remedies. `current` finds those of pools and backends, and says
how to add one. `effects`, `aftermath` and `onsets` relate the problems to each other and to time.
"""
