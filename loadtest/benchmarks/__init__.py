"""`python -m loadtest benchmarks`: measures all published figures, and writes docs/benchmarks.md from them."""
