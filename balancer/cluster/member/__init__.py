"""One running member of a cluster: it joins, applies the log, answers reads, and changes the membership.

- `bootstrap` starts a member for the first time. `backups` creates backups, and `restored_start` starts from a backup.
- `auto_bootstrap` and `autopilot` admit members and move votes if the membership is automatic.
- `move_rules` lets a member move to another address, and `move_confirmation` does so without a majority.
- `client_api` serves clients, and the balancer of the same machine.
- `disk_watch` notices a disk that hangs. `peer_survey` asks the other members for their state.
- `driver` runs the `replica` in the event loop, and `ticker` lets it sleep while it is idle.
- `release_gate` refuses newer kinds of commands until all members can apply them.
"""
