"""Finds the line of a failed program's output that names the cause. Pure.

That is rarely the last line, because launchers, surviving ranks and exit handlers write after it. The result is a
guess. It is only displayed: the leader adds it to the error after it has decided about a retry.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

READ_BYTES = 128 << 10  # from the end of a log: each rank of a node may print a traceback
LONGEST_LINE = 500
MOST_LATER_LINES = 40  # after an exception that has ended the program
LOST_PEER = "it lost its connection to another rank, which has probably failed first; see the output of all ranks"

_STATUS = re.compile(r"exit code (?P<code>\d+)|killed by (?P<signal>\w+(?: \d+)?)(?P<why> \([^\n]*?\))?(?=: |$)")
_SHELL_CODES = {"132": "SIGILL", "135": "SIGBUS", "137": "SIGKILL", "139": "SIGSEGV"}
# Colours, the labels of ranks, and the margin of an exception group.
_DECORATION = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]|^(?:\[[a-z]+\d+\]: ?)+|^ +\| ")
_EXCEPTION = re.compile(r"(?:\w+\.)*(?:\w*(?:Error|Exception|Interrupt)|ExceptionGroup)(?::|\(['\"]|$)")
_TRACEBACK = re.compile(r"Traceback \(most recent call last\):$")
_TORCHRUN = re.compile(r"failed \(exitcode: (-?\d+)\) local_rank: (\d+)")
_CHILD_KILLED = re.compile(r"process (\d+) terminated with signal (SIG\w+)|died with <Signals\.(SIG\w+)")
# These exceptions only report that another process has failed, or was stopped in consequence.
_WRAPPER = re.compile(
    r"[\w.]*(?:ChildFailedError|CalledProcessError|Process(?:Raised|Exited)Exception|SignalException|KeyboardInterrupt)"
)
_PEER = re.compile(
    r"gloo.*(?:closed|reset) by peer|remote process exited|ncclRemoteError|NCCL communicator was aborted|"
    r"DistNetworkError: (?:Connection|Broken pipe|Failed to recv)"
)
_NOISE = re.compile(
    r"\s|[-=+*\"]*$|Traceback \(|The above exception was|During handling of|Set the environment variable HYDRA_FULL|"
    r"g?make(?:\[\d+\])?: |srun: |ERROR conda\.cli|wandb: (?!ERROR)|\[W\d|\[?[WI]\d{4} |WARNING\b|"
    r"\S+:\d+: \w*Warning: |.*\d%\||.*\d(?:it/s|s/it)\b"
)
_PROGRESS = re.compile(r"(?i)\b(?:epoch|step|iter(?:ation)?)\b\W{0,3}\d|\bINFO\b")


class _Line(NamedTuple):
    text: str
    is_exception: bool


def summary(error: str, stderr: str, stdout: str) -> str:
    """The cause of a failure, or "". `error` is the runner's, which starts with how the process ended."""
    if (status := _STATUS.match(error)) is None:
        return ""
    if status["signal"] not in (None, "SIGABRT"):  # only a program that aborts can say why
        return status[0] if status["why"] else f"{status[0]}, whose sender is unknown"
    if name := _SHELL_CODES.get(status["code"]):
        return _killed("a program that it ran", name)
    return cause_in(stderr) or _exception(list(_lines(stdout)), has_launcher=False)


def cause_in(output: str) -> str:
    lines, killed = list(_lines(output)), ""
    launcher = next((at for at in reversed(range(len(lines))) if _is_of_launcher(lines[at])), None)
    if launcher is not None and (torchrun := _TORCHRUN.search(lines[launcher].text)):
        name = _SHELL_CODES.get(str(128 - int(torchrun[1])))
        lines, killed = lines[:launcher], _killed(f"its process {torchrun[2]}", name) if name else ""
    elif launcher is not None and (child := _CHILD_KILLED.search(lines[launcher].text)):
        killed = _killed(f"its process {child[1]}" if child[1] else "a program that it ran", child[2] or child[3])
    if found := _exception(lines, has_launcher=launcher is not None) or killed:
        return found
    last = next((line.text for line in reversed(lines) if not line.is_exception and not _NOISE.match(line.text)), "")
    exceptions = [line.text for line in lines[-MOST_LATER_LINES:] if line.is_exception]
    if exceptions and (not last or _PROGRESS.search(last) or launcher is None) and _PEER.search(exceptions[-1]):
        return LOST_PEER
    return exceptions[-1] if exceptions and not last else last


def _is_of_launcher(line: _Line) -> bool:
    """Whether a launcher reports a failed process here. The report of torchrun begins before its exception."""
    if line.is_exception:
        return bool(_WRAPPER.match(line.text)) and "ChildFailedError" not in line.text
    return bool(_TORCHRUN.search(line.text))


def _lines(output: str) -> Iterator[_Line]:
    """Omits the exceptions that Python has ignored while it exited."""
    in_traceback = is_ignored = False
    for raw in output.splitlines():
        text = _DECORATION.sub("", raw[: 2 * LONGEST_LINE]).rstrip()[:LONGEST_LINE]
        is_ignored = is_ignored or text.startswith("Exception ignored ")
        if _TRACEBACK.search(text):
            in_traceback = True
        elif _EXCEPTION.match(text) or (in_traceback and re.match(r"[A-Za-z_][\w.]*(?:: |$)", text)):
            if not is_ignored:
                yield _Line(text, is_exception=True)
            in_traceback = is_ignored = False
        elif not is_ignored:
            yield _Line(text, is_exception=False)


def _exception(lines: list[_Line], *, has_launcher: bool) -> str:
    """The last exception of the program itself, unless it continued afterwards. Under a launcher, other ranks do."""
    later = 0
    for at in reversed(range(len(lines))):
        text, is_exception = lines[at]
        if is_exception and not (_WRAPPER.match(text) or _PEER.search(text)):
            details = (line.text.strip() for line in lines[at + 1 : at + 3] if line.text)
            return f"{text} {next(details, '')}".strip() if text.endswith(":") else text
        if not is_exception and not _NOISE.match(text):
            later += 1
            if later > MOST_LATER_LINES or (_PROGRESS.search(text) and not has_launcher):
                break
    return ""


def _killed(subject: str, signal: str) -> str:
    return f"{subject} was killed by {signal}" + (", which often means a lack of memory" if signal == "SIGKILL" else "")
