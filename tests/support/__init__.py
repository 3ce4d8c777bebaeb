"""Helpers and test doubles that several test folders share."""
