"""Health checks: `probe` makes one, and `farewell` closes its connection without a reset."""
