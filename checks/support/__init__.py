"""Libraries that the tests and checks share."""
