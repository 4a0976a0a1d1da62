"""Checks that one seed determines: simulators, the model checker and thread schedules."""
