"""The sources of backends. Each folder implements the interface in `source`.

`registered` and `kubernetes` give lists of backends to `found_backends`. `containers` adds whole routes, and `names`
resolves the backends of all others, so these two are also steps of a reload's plan.
"""
