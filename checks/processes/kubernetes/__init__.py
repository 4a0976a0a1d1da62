"""The Helm chart under a real control plane."""
