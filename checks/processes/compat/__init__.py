"""Compatibility with released versions."""
