"""All features together, under faults."""
