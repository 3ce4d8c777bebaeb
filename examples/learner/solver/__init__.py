"""Generates the solved positions: ``python -m examples.learner.solver connect_four``.

Each game has an exhaustive solver written in C. Nothing else in the examples needs a C compiler.
"""
