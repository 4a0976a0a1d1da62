"""Checks of the ZooKeeper port."""
