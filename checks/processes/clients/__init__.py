"""Clients of the three protocols, which tell expected errors from failures."""
