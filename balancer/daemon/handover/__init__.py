"""The change from one supervisor to its successor: the keeper process, upgrades, and restarts by a service manager.

The keeper process (`keeper`) keeps running when the supervisor changes. In an upgrade, the old supervisor uses
`upgrade`, and the new supervisor uses `takeover`. `metrics_relay` carries the metrics from one to the other.
`upgrade_rule` says which versions may meet. `service_manager` sends messages to systemd.

To replace a dead or frozen supervisor, the keeper uses `watchdog` and `replacement`. Supervisors use `heartbeat`,
`held_sockets` and `vacancy_notice`.
"""
