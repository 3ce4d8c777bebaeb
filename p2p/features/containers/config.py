"""What an image's Dockerfile has set, such as its ENTRYPOINT, and the messages about what a job does not get."""

from __future__ import annotations

import json
import posixpath
import re
import shlex
import signal
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from coordination.jobs.spelling import FLAGS, Spelling
from p2p.features.containers.engines import APPTAINER, Engine, UnusableEngine, ask
from p2p.runner.containers.entry_points import SHELLS

MOST_SHOWN = 120  # characters of a value in a message
_READS_ARGUMENTS = re.compile(r"\$\{?[@*0-9#]")


class UnreadableImageConfig(Exception):
    """The engine does not tell an image's configuration."""


class ImageConfig(NamedTuple):
    entrypoint: Sequence[str] = ()
    cmd: Sequence[str] = ()
    workdir: str = "/"
    user: str = "0"  # a name or a number
    env: Mapping[str, str] = {}
    volumes: Sequence[str] = ()
    stop_signal: int = signal.SIGTERM

    @classmethod
    def of(cls, given: Mapping[str, Any]) -> ImageConfig:
        """From the ``config`` of the OCI image specification."""
        user = (given.get("User") or "").partition(":")[0]
        return cls(
            entrypoint=[word for word in given.get("Entrypoint") or () if word],
            cmd=given.get("Cmd") or (),
            workdir=normal(given.get("WorkingDir") or "/"),
            user="0" if user in ("", "root") else user,
            env=dict(entry.partition("=")[::2] for entry in given.get("Env") or ()),
            volumes=sorted({*map(normal, given.get("Volumes") or ())} - {"/"}),
            stop_signal=_signal_number(given.get("StopSignal") or ""),
        )

    @property
    def ignores_arguments(self) -> bool:
        """Whether the ENTRYPOINT has the shell form."""
        words = self.entrypoint
        is_line = len(words) > 2 and words[-2] == "-c" and any(posixpath.basename(word) in SHELLS for word in words)
        return is_line and not _READS_ARGUMENTS.search(words[-1])


def normal(path: str) -> str:
    return posixpath.normpath("/" + path.lstrip("/"))


def _signal_number(name: str) -> int:
    base, _, offset = name.upper().removeprefix("SIG").partition("+")
    number = int(base) if base.isdigit() else getattr(signal, f"SIG{base}", signal.SIGTERM)
    return int(number) + (int(offset) if offset.isdigit() else 0)


def read(engine: Engine, source: str) -> ImageConfig:
    """Raises Unreadable. Blocks."""
    try:
        if engine.name != APPTAINER:
            return ImageConfig.of(
                json.loads(_output(engine, "image", "inspect", "--format={{json .Config}}", source)) or {}
            )
        # A converted image has the original configuration in one of its JSON objects, and labels in the other.
        numbers = re.findall(r"(?m)^\s*(\d+)\s*\|.*\|JSON", _output(engine, "sif", "list", source))
        objects = (json.loads(_output(engine, "sif", "dump", number, source)) for number in numbers)
        return ImageConfig.of(next((record for record in objects if "data" not in record), {}))
    except (UnusableEngine, ValueError) as error:
        raise UnreadableImageConfig(str(error)) from None


def _output(engine: Engine, *words: str) -> str:
    return ask([engine.program, *words], engine.env)


def plain_hint(config: ImageConfig, cwd: str | None, uid: int, spelling: Spelling = FLAGS) -> str:
    """For a failed job in the plain mode, which has started in `cwd`."""
    skipped = [f"ENTRYPOINT {_shown(config.entrypoint)}"] * bool(config.entrypoint)
    skipped += [f"WORKDIR {_shown([config.workdir])}"] * (config.workdir not in ("/", cwd))
    skipped += [f"USER {_user(config)} with its home"] * (config.user != str(uid))
    if not skipped:
        return ""
    option = spelling.option("--image-mode", "docker")
    return f"the job ran without the image's {' and '.join(skipped)} ({option} applies such settings)"


def docker_hint(
    config: ImageConfig,
    *,
    uses_entrypoint: bool,
    uid: int,
    is_read_only: bool,
    is_moved: bool,
    spelling: Spelling = FLAGS,
) -> str:
    """For a failed job in the other modes: how it differs from ``docker run``. `is_moved`: it did not start in /."""
    hints = []
    if uses_entrypoint and config.entrypoint:
        option = spelling.option("--image-mode", "no-entrypoint")
        hints.append(f"it ran through the ENTRYPOINT {_shown(config.entrypoint)} ({option} skips it)")
    if str(uid) != config.user:
        hints.append(f"it ran as uid {uid} like all jobs of its node, and not as the image's USER {_user(config)}")
    if is_read_only:
        hints.append("Apptainer lets it write only to its working directory, home, volumes, outputs and /tmp")
    if is_moved:
        hints.append("the image has no WORKDIR, so the job started in its own folder, with copies of the files in /")
    return ". ".join(hints)


def ignored_command(config: ImageConfig, spelling: Spelling) -> str:
    return (
        f"the job's command is ignored, as by docker run, because the ENTRYPOINT {_shown(config.entrypoint)} takes no "
        f"arguments ({spelling.option('--image-mode', 'no-entrypoint')} runs the command)"
    )


def _user(config: ImageConfig) -> str:
    return "root" if config.user == "0" else _shown([config.user])


def _shown(words: Sequence[str]) -> str:
    text = words[0] if len(words) == 1 else shlex.join(words)
    return repr(text[:MOST_SHOWN] + "…" * (len(text) > MOST_SHOWN))
