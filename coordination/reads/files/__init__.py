"""Queries about named files and the outputs of jobs: their versions, their owners and the space that they use."""
