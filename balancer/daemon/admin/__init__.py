"""What the supervisor does for the admin API.

The `*_view` modules collect what it shows, and `cache_view` also purges. `explanations` answers
`balancer explain`, and `operator` carries out commands.
`servers` serves the admin address and the metrics port, and `alert_series` prepares a scrape for the alert rules.
"""
