"""The exit codes with which shells report a command that did not start. Scripts that run alone repeat them."""

NOT_RUNNABLE, NOT_FOUND = 126, 127


def of_failed_start(error: OSError) -> int:
    return NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_RUNNABLE
