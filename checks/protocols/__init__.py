"""Checks of each protocol against the original server and other people's clients."""
