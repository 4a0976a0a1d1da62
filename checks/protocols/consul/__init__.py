"""Checks of the Consul port."""
