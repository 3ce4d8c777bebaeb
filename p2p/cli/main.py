"""The entry point of ``p2pctl``. Errors are printed on stderr as a message and a hint, never as a traceback.

There is no option for the token itself, because every user of a machine can read command lines.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

from p2p.cli import direct, interrupts
from p2p.cli.call import Invocation, print_error
from p2p.cli.output import terminal
from p2p.cli.output.open_line import STDERR_LINE
from p2p.system.errors import CliError, CommandFailed, UnknownResult, Usage

INTERRUPTED = 130
UNPROCESSABLE = 422
COMPLETING = "_P2PCTL_COMPLETE"
_SECRET_FLAGS = ("--token", "--auth-token", "--password")


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command and return the exit code."""
    argv = list(sys.argv[1:] if arguments is None else arguments)
    terminal.open_closed()
    STDERR_LINE.reset()
    call = Invocation()
    try:
        with interrupts.repeated():
            code = None if COMPLETING in os.environ else direct.run(argv, call)
            code = _run_with_typer(argv, call) if code is None else code
        return _interrupted(call) if code == INTERRUPTED else code  # typer may turn a Ctrl-C into this code
    except CliError as error:
        _name_field(error)
        return print_error(error, as_json=call.as_json or _wants_json(argv))
    except KeyboardInterrupt:
        return _interrupted(call)
    except BrokenPipeError:
        terminal.silence(sys.stdout)
        return 0
    except Exception as error:
        if os.environ.get("P2P_TRACEBACK"):
            raise
        return print_error(_unexpected(error, call), as_json=call.as_json)


def _interrupted(call: Invocation) -> int:
    if call.last_client is not None and call.last_client.under_way:
        terminal.err("p2pctl: interrupted before the node responded: it may have been done")
        terminal.err("  check before you repeat it: p2pctl jobs, p2pctl nodes")
    return INTERRUPTED


def _unexpected(error: Exception, call: Invocation) -> CliError:
    """Convert an unexpected exception. The likely cause is a response from a node of another version."""
    client = call.last_client
    if client is not None and isinstance(error, KeyError | TypeError | AttributeError | IndexError | ValueError):
        sentence, hint = client.connection.why_too_old(client.connection.node), ""
        if not sentence:
            sentence = f"the server at {client.url} is not a node of this version ({type(error).__name__}: {error})"
            hint = "correct --url or P2P_URL, or use the same version for p2pctl and the node"
        return UnknownResult(sentence, hint) if client.has_written else CommandFailed(sentence, hint)
    return UnknownResult(f"a bug in p2pctl: {type(error).__name__}: {error}", "report it, with P2P_TRACEBACK=1 set")


def _run_with_typer(argv: Sequence[str], call: Invocation) -> int:
    import typer

    from p2p.cli.app import app
    from p2p.cli.lazy import built

    if COMPLETING in os.environ:
        from typer.main import get_command

        app._add_completion = True
        get_command(app)  # registers the shells' own classes
    command = built(app)
    # Some typer versions bundle their own click, so find the exception class through typer's public exceptions.
    of_click: type[Exception] = next(c for c in typer.BadParameter.__mro__ if c.__name__ == "ClickException")
    try:
        return int(command.main(list(argv), prog_name="p2pctl", standalone_mode=False, obj=call) or 0)
    except typer.Abort:
        return INTERRUPTED
    except of_click as error:
        raise _bad_command_line(error, argv) from None


def _bad_command_line(error: Exception, argv: Sequence[str]) -> CliError:
    """Convert click's usage error to the format of p2pctl."""
    where = getattr(getattr(error, "ctx", None), "command_path", "p2pctl")
    hint = f"for usage, see {where} --help"
    message = error.format_message() if hasattr(error, "format_message") else str(error)
    if message.startswith("Missing command"):
        message = "missing command"
    option = str(getattr(error, "option_name", "") or "")
    if option in _SECRET_FLAGS:
        return Usage("the token is never given on the command line", "use --token-file, or the environment")
    param = getattr(error, "param", None)
    if param is not None and getattr(param, "opts", None):
        flags = [opt for opt in param.opts if opt.startswith("-")]
        name = flags[0] if flags else str(getattr(param, "metavar", None) or param.name).upper()
        detail = str(getattr(error, "message", "")).rstrip(".")
        message = f"{name}: {detail}" if detail else f"{name} is missing"
    return Usage(terminal.plain(message).rstrip("."), hint)


def _name_field(error: CliError) -> None:
    """Prefix the message with the name of the invalid field, if the node reported one."""
    if isinstance(error, CommandFailed) and error.status == UNPROCESSABLE and error.field not in ("", "(body)"):
        error.sentence = f"{error.field}: {error.sentence}"


def _wants_json(argv: Sequence[str]) -> bool:
    """Whether ``--json`` was given, for a command line that does not parse."""
    before = argv[: argv.index("--")] if "--" in argv else argv
    return "--json" in before


if __name__ == "__main__":
    sys.exit(main())
