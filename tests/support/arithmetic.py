"""A function for jobs to call. A job imports its function's module, and a test module would make it import pytest."""


def divided(number: float, by: float = 1) -> float:
    return number / by
