"""Checks the examples of the manual."""
