"""The checks that drive real processes. Run them from the root of the repository, as `python3 -m checks.NAME`."""
