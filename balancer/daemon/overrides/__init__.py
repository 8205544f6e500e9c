"""What overrides the pools of the file: a deployment, then this balancer's changes, then the cluster's. No I/O.

`LiveChanges.pool_in_use` computes a pool's backends, and `layers` their weights and drains. `carrying` takes the
overrides to an edited file. `saved_state` applies and saves them.
"""
