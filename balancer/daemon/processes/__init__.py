"""What all processes of the daemon share: `process_setup`, `stop_request` and `exit_codes`. `answering_process` runs a
child that answers questions.
"""
