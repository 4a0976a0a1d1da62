"""Checks against etcd and its clients."""
