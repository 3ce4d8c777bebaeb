"""The errors that ``p2pctl`` prints, each with its exit code. Both `p2p.cli` and `p2p.deploy` raise them."""

from __future__ import annotations


class CliError(Exception):
    """An error for the user: a message, a hint on what to do, and the exit code."""

    code = 1

    def __init__(self, sentence: str, hint: str = "") -> None:
        super().__init__(sentence)
        self.sentence, self.hint = sentence, hint
        self.each: dict[str, str] = {}  # the message for each host, if several hosts failed
        self.in_document = False  # already printed as part of a JSON document


class CommandFailed(CliError):
    """The node rejected the request or failed, and nothing was changed. `status` is the HTTP status, and `field` is the
    invalid field of the request, if the node named one."""

    def __init__(self, sentence: str, hint: str = "", *, status: int = 0, field: str = "") -> None:
        super().__init__(sentence, hint)
        self.status, self.field = status, field


class Usage(CliError):
    """The command line, the environment or a file that they name is invalid."""

    code = 2


class TargetUnreachable(CliError):
    """No node responded, and no write was sent."""

    code = 3
    tls_faults: frozenset[str] = frozenset()  # those of the `NodeUnreachable` that caused it


class UnknownResult(CliError):
    """The request was sent, and its outcome is unknown."""

    code = 4
