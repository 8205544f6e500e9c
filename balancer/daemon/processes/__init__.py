"""What all processes share: `process_setup` and `exit_codes`.

`fork_server` starts workers and loaders. `answering_process` runs a child that answers, and `worker_process`
controls one worker.
`lean_modules` and `held_modules` save the memory of code that is not used.
"""
