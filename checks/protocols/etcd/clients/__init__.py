"""Third-party clients of etcd's API."""
