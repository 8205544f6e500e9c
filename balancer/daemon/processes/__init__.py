"""What all processes share: `process_setup` and `exit_codes`.

`fork_server` starts workers and loaders. `answering_process` runs a child that answers.
"""
