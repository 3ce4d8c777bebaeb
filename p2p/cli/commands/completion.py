"""``completion``: prints the shell's completion script."""

from __future__ import annotations

from typing import Annotated

import typer

from p2p.cli.call import Answer, Call, command
from p2p.cli.output import terminal
from p2p.errors import Usage

app = typer.Typer()
SHELLS = ("bash", "zsh", "fish", "powershell", "pwsh")
VARIABLE = "_P2PCTL_COMPLETE"
# compdef is missing in a zsh without completion. compinit -D writes no file, -i asks no question.
ZSH_BEGINS = "(( $+functions[compdef] )) || { autoload -Uz compinit && compinit -D -i; }"


@command(app, "completion", remote=False)
def completion(
    call: Call,
    shell: Annotated[str, typer.Argument(metavar="SHELL", help="bash, zsh, fish, powershell or pwsh.")] = "bash",
) -> Answer:
    """Prints the script that completes p2pctl's words in your shell; it changes no file.

    For bash: eval "$(p2pctl completion bash)", once or in ~/.bashrc; for zsh the same with zsh, in ~/.zshrc. Ids of
    jobs, names of nodes and kinds are asked of the node, which has half a second for it.
    """
    if shell not in SHELLS:
        raise Usage(f"SHELL: must be one of {', '.join(SHELLS)}, not {terminal.plain(shell)[:20]!r}")
    from typer.completion import get_completion_script  # type: ignore[attr-defined]

    script = get_completion_script(prog_name="p2pctl", complete_var=VARIABLE, shell=shell)
    if shell == "zsh":
        head, line, rest = script.partition("\n")
        script = f"{head}{line}{ZSH_BEGINS}{line}{rest}"
    return Answer({"shell": shell, "script": script}, [script])
