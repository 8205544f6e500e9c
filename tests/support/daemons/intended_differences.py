"""Where today's code may be worse than one of the last two releases, or differ from it, and why.

"site SEED" is a site of `python -m loadtest harm`, and "script NAME, VERSION" an operator's script. Any other
difference fails its check, and so does an entry that matches none.
"""

INTENDED: dict[str, str] = {
    "site 500321": "old requests go first until visitors are seen to leave, and some are wasted; that saves bursts",
    "site 500341": "clients that wait 10 s leave while a window tests its backend; 0.7.0 had no windows",
    "site 500347": "visitors wait only 5 s, so windows stall again and again; how often depends on chance",
    "site 500370": "sessions leave the frozen backend as early as in 0.7.0, but more of their requests stay stuck",
    "site 500387": "as site 500347",
    "site 500399": "a short overload that the backends would nearly have absorbed; the windows cost as much in 0.8.0",
    "script rolling_drain_and_new_addresses, 0.7.0": (
        "The drain stays until `undrain`. Scripts for 0.8.0 rely on that to start the new server first."
    ),
    "script status_before_undrain, 0.7.0": "The drain stays at the new address, and `status` reports it.",
    "script status_before_undrain, 0.8.0": "That release reported no problem, although the pool had lost a backend.",
    "script drain_and_new_weight, 0.7.0": "In that release, a new weight sent traffic to a drained server.",
    "script weight_0_and_100, 0.7.0": "That release ignored weights in a pool without `strategy`.",
    "script reload_beside_a_trial, 0.7.0": "In the directory of a trial, that release reloaded another daemon.",
    "script stop_beside_a_copy, 0.8.0": "That release refused, although the copy named the running daemon.",
    "script replacing_a_member, 0.8.0": "In that release, `cluster status --wait` failed until after the promotion.",
    "script restart_with_a_bad_file, 0.8.0": "In that release, the port accepted clients and never answered.",
}
