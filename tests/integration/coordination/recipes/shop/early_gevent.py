"""A configuration of gunicorn. With `--preload`, Django needs gevent's patches before it is imported."""

from gevent import monkey

monkey.patch_all()
