"""Faults while a dozen gRPC clients work. Afterwards all members must hold the same data, and it must explain every response."""
