"""Where today's code may be worse than one of the last two releases, or differ from it, and why.

"site SEED" is a site of `python -m loadtest harm`, and "script NAME, VERSION" an operator's script. Any other
difference fails its check, and so does an entry that matches none.
"""

_CHANCE = "bad luck with these requests; with `--repeats 24`, the site loses less than one point"

INTENDED: dict[str, str] = {
    "site 500321": _CHANCE,
    "site 500347": _CHANCE,
    "site 500387": _CHANCE,
    "script status_before_undrain, 0.8.0": "That release reported no problem, although the pool had lost a backend.",
    "script stop_beside_a_copy, 0.8.0": "That release refused, although the copy named the running daemon.",
    "script replacing_a_member, 0.8.0": "In that release, `cluster status --wait` failed until after the promotion.",
    "script restart_with_a_bad_file, 0.8.0": "In that release, the port accepted clients and never answered.",
}
