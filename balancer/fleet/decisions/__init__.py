"""What is live: the file, plus the decisions of operators, in one order. No I/O.

docs/concepts/what-is-live.md has the model. `record` keeps the decisions, `carrying` finds what they mean for a file,
and `identity` follows renames. The daemon applies and saves them, and `fleet.shared` stores them in the cluster.
"""
