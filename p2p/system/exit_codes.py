"""The exit codes with which shells report a failed start or a signal. Scripts that run alone repeat them."""

NOT_RUNNABLE, NOT_FOUND = 126, 127
TERMINATED = 143  # by SIGTERM


def of_failed_start(error: OSError) -> int:
    return NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_RUNNABLE


def as_shell(code: int) -> int:
    """Converts an exit code that is negative for a signal, as in `subprocess`, to the form that a shell reports."""
    return code if code >= 0 else 128 - code
