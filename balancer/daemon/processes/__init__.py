"""What all processes share: `process_setup` and `exit_codes`. `answering_process` runs a child that answers."""
