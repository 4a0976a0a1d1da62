"""Benchmarks, and the training run for profile-guided optimization."""
