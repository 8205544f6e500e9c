"""What is live: the file, plus one ordered record of operators' decisions. No I/O.

docs/concepts/what-is-live.md has the model. `LiveChanges` is the record, `carrying` finds what it means for a file, and
`identity` follows renames. `saved_state` applies and saves the record, and `cluster` shares its decisions.
"""
