"""Copies trees to other nodes."""
