"""``completion``: prints the shell's completion script."""

from __future__ import annotations

from typing import Annotated

import typer

from p2p.cli.call import CommandResult, Invocation, argument, command
from p2p.cli.output import terminal
from p2p.system.errors import Usage

app = typer.Typer()
SHELLS = ("bash", "zsh", "fish", "powershell", "pwsh")
VARIABLE = "_P2PCTL_COMPLETE"
# compdef is missing in a zsh without completion. compinit -D writes no file, -i asks no question.
ZSH_BEGINS = "(( $+functions[compdef] )) || { autoload -Uz compinit && compinit -D -i; }"


@command(app, "completion", remote=False)
def completion(
    call: Invocation,
    shell: Annotated[str, argument("SHELL", "Shell name: bash, zsh, fish, powershell or pwsh.")] = "bash",
) -> CommandResult:
    """Print a shell completion script. No file is changed.

    For bash, run eval "$(p2pctl cluster completion bash)" or add it to ~/.bashrc. For zsh, use zsh and ~/.zshrc. Job
    ids, node names and kinds are requested from the node, with a timeout of half a second.
    """
    if shell not in SHELLS:
        raise Usage(f"SHELL: must be one of {', '.join(SHELLS)}, not {terminal.plain(shell)[:20]!r}")
    from typer.completion import get_completion_script  # type: ignore[attr-defined]

    script = get_completion_script(prog_name="p2pctl", complete_var=VARIABLE, shell=shell)
    if shell == "zsh":
        head, line, rest = script.partition("\n")
        script = f"{head}{line}{ZSH_BEGINS}{line}{rest}"
    return CommandResult({"shell": shell, "script": script}, [script])
