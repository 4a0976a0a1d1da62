"""Tests the tests: one build contains every injected bug and mutant behind a switch. See checks/proof/README.md."""
