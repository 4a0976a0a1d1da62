"""Checks from system call traces that a put is durable before it is acknowledged."""
