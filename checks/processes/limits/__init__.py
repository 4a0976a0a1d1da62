"""The memory limit under heavy loads."""
