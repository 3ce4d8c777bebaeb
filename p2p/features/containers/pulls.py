"""Pulls an image with the engine's client, and finds out which digest it has.

Credentials reach the engine through its environment, never through a file.
"""

from __future__ import annotations

import asyncio
import fcntl
import json
import os
import re
import struct
import tempfile
import termios
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from coordination.jobs.values import images
from coordination.jobs.values.images import Login, Pin
from p2p.features.containers import confined, private_images, pull_output
from p2p.features.containers.engines import APPTAINER, DOCKER, PODMAN, ContainerSpec
from p2p.features.containers.launch import Runtime
from p2p.features.containers.pull_output import PullOutput
from p2p.runner.masking import Mask
from p2p.worker import side_process
from p2p.worker.hooks import CannotStart

PULL_SECONDS = 6 * 3_600.0
ERROR_LINES, ERROR_CHARS = 3, 1_000
MOST_CANDIDATES = 8  # digests of one image that Podman compares with its tag
IMAGE_MISSING = "image_missing"  # the cause of a failed attempt
HELPER = "p2p"  # the name of the credential helper
HELPER_SCRIPT = 'cat > /dev/null; [ "$1" = get ] && printf %s "$P2P_REGISTRY_LOGIN"'
NO_LOGINS = "no-logins.json"  # among the commands
LINKS = "image-links"  # beside the commands: Apptainer's files by digest, because it cannot find them offline
_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")


class PullFailed(CannotStart):
    def __init__(self, message: str, *, is_missing: bool = False) -> None:
        super().__init__(message, IMAGE_MISSING)
        self.is_missing = is_missing  # the registry has responded that it does not have the image


class Pulled(NamedTuple):
    id: str  # the engine's
    source: str  # the image's reference in the engine's command
    digest: str = ""
    architecture: str = ""
    is_own: bool = False  # see `Pin`
    problem: str = ""

    def pin(self, node: str) -> Pin:
        return Pin(self.digest, f"sha256:{self.id.removeprefix('sha256:')}", node, self.is_own, self.problem)


class ImagePuller:
    """Gets the image `reference` of one job. `member` is the owner of a confined job, which gets none of the node's
    logins (`private_images`). The methods raise PullFailed."""

    def __init__(self, runtime: Runtime, reference: str, login: Login | None, member: str | None = None) -> None:
        self.runtime, self._engine, self.reference, self.login = runtime, runtime.engine, reference, login
        self._full, self.member = images.qualified(reference), member
        self._private = runtime.commands.with_name(private_images.FOLDER)
        self.output = PullOutput()  # of the present command

    async def pull(self, known: Pin | None = None) -> Pulled:
        """What the reference names now, or else the node's own copy. `known` may save asking for its digest."""
        if self._engine.name == APPTAINER:
            if digest := self.reference.partition("@")[2]:  # Apptainer rejects a tag beside a digest
                return await self._linked(digest) or await self.pull_digest(digest)
            return await self._convert(self.reference)
        if (images.is_pinned(self.reference) or images.is_local(self.reference)) and (own := await self._own()):
            return own
        try:
            await self._run(["pull", self._full])
        except PullFailed as error:
            if own := await self._own():
                return own._replace(problem=str(error))
            raise
        printed = self.output.digest
        pulled, digests = await self._just_pulled(images.with_digest(self._full, printed) if printed else self._full)
        if known is not None and known.id == pulled.pin("").id:
            return pulled._replace(digest=known.digest)
        is_ambiguous = self._engine.name == PODMAN and len(digests) > 1 and not images.is_pinned(self.reference)
        return pulled._replace(digest=await self._of_tag(digests) if is_ambiguous else printed or pulled.digest)

    async def find(self, pin: Pin) -> Pulled | None:
        """The node's copy of this image. The registry is not contacted."""
        if self._engine.name == APPTAINER:
            return await self._linked(pin.digest)
        for name in [pin.id, *[images.with_digest(self._full, pin.digest)] * bool(pin.digest)]:
            if (found := await self._inspect(name)) and await self._may_use(found[0].id):
                return found[0]._replace(digest=pin.digest)
        return None

    async def pull_digest(self, digest: str) -> Pulled:
        if self._engine.name == APPTAINER:
            return (await self._convert(images.with_digest(self.reference, digest)))._replace(digest=digest)
        await self._run(["pull", name := images.with_digest(self._full, digest)])
        pulled, _ = await self._just_pulled(name)
        if await self._inspect(self.reference) is None:  # the copy for later jobs, if the registry fails
            with suppress(PullFailed):
                await self._run(["tag", pulled.id, self._full])
        return pulled._replace(digest=digest)

    async def _may_use(self, image: str) -> bool:
        return self.member is None or await asyncio.to_thread(private_images.may_use, self._private, image, self.member)

    def _note_pull(self, image: str) -> None:
        """Blocks."""
        of_node = self.member is None and private_images.node_has_login(
            self._engine.env, images.registry_of(self._full)
        )
        try:
            private_images.note_pull(self._private, image, self.member, has_login=of_node or self.login is not None)
        except OSError as error:
            raise self._failure(f"its pull cannot be recorded: {error}") from None

    # -- Docker and Podman -------------------------------------------------------------------------------------------

    async def _own(self) -> Pulled | None:
        if (found := await self._inspect(self.reference)) is None or not await self._may_use(found[0].id):
            return None
        return found[0]._replace(is_own=True, digest="" if images.is_local(self.reference) else found[0].digest)

    async def _just_pulled(self, name: str) -> tuple[Pulled, list[str]]:
        if (found := await self._inspect(name)) is None:
            raise self._failure("it was deleted after the pull")
        await asyncio.to_thread(self._note_pull, found[0].id)
        return found

    async def _inspect(self, name: str) -> tuple[Pulled, list[str]] | None:
        """A local image, and all digests under which it is known. The first is the engine's own choice."""
        fields = "{{.Id}} {{.Architecture}} " + "{{.Digest}} " * (self._engine.name == PODMAN) + "{{.RepoDigests}}"
        with suppress(PullFailed):
            for line in await self._run(["image", "inspect", f"--format=image {fields}", name], logs_in=False):
                if line.startswith("image "):
                    _, id, architecture, rest = line.split(" ", 3)
                    digests = list(dict.fromkeys(_DIGEST.findall(rest)))
                    return Pulled(id, id, "".join(digests[:1]), architecture), digests
        return None

    async def _of_tag(self, digests: Sequence[str]) -> str:
        """Podman lists every digest that an image has had: of its local build, of its pushes, of the indexes that
        contain it, and of its own manifest. It does not tell which one the tag has, so the manifests are compared."""
        contents = await self._contents(self._full)
        candidates = [digest for digest in digests if digest not in contents] or digests
        if contents and len(candidates) > 1:
            for digest in candidates[:MOST_CANDIDATES]:
                if await self._contents(images.with_digest(self._full, digest)) == contents:
                    return digest
        return candidates[0]

    async def _contents(self, name: str) -> list[str]:
        """The digests in a manifest or an index of the registry. Podman quotes an OCI manifest in an error."""
        with suppress(PullFailed):
            await self._run(["manifest", "inspect", name])
        return [digest for digest in _DIGEST.findall(" ".join(self.output.lines)) if digest not in name]

    async def _run(self, words: Sequence[str], *, logs_in: bool = True) -> list[str]:
        command = [self._engine.program, *words]
        if (self.login is None and self.member is None) or not logs_in:
            return await self._execute(command, {})
        with tempfile.TemporaryDirectory(dir=self.runtime.records, prefix="pull-") as scratch:
            return await self._execute(command, await asyncio.to_thread(self._credentials, self.login, Path(scratch)))

    def _credentials(self, login: Login | None, scratch: Path) -> dict[str, str]:
        """The variables that make Docker and Podman ask the credential helper, or use no login. Blocks."""
        registry, config = images.registry_of(self.reference), scratch / "config.json"
        if self._engine.name == DOCKER and registry == images.DEFAULT_REGISTRY:
            registry = "https://index.docker.io/v1/"
        # With an empty file, Docker would look for the user's keyring.
        config.write_text(json.dumps({"credHelpers": {registry if login else "none.invalid": HELPER}}))
        files = {"DOCKER_CONFIG": str(scratch), "REGISTRY_AUTH_FILE": str(config)}
        if login is None:
            return files
        return {
            **files,
            "PATH": f"{self._engine.env.get('PATH', os.defpath)}{os.pathsep}{self.runtime.commands}",
            "P2P_REGISTRY_LOGIN": json.dumps({"Username": login[0], "Secret": login[1]}),
        }

    # -- Apptainer ---------------------------------------------------------------------------------------------------

    async def _convert(self, reference: str) -> Pulled:
        """Apptainer converts an image when it first runs it. It prints the digest only with --debug."""
        python, mounts, _, _ = confined.for_node(self._engine, self.runtime.python, self.runtime.commands, {})
        names = ("APPTAINER_DOCKER_USERNAME", "APPTAINER_DOCKER_PASSWORD")
        show = [*python.interpreter, "-I", "-S", "-c", "import os; print('file=' + os.environ['APPTAINER_CONTAINER'])"]
        command = self._engine.run_command(ContainerSpec("", "", f"docker://{reference}", mounts, None), show)
        command[command.index("--silent")] = "--debug"
        no_logins = {"APPTAINER_AUTH_FILE": str(self.runtime.commands / NO_LOGINS)} if self.member else {}
        lines = await self._execute(command, no_logins | dict(zip(names, self.login or (), strict=False)))
        file = next((line.removeprefix("file=") for line in lines if line.startswith("file=")), "")
        if (name := self.output.converted) and Path(file).name != name:  # without FUSE, it ran in a temporary copy
            env = self._engine.env
            file = f"{env.get('APPTAINER_CACHEDIR') or env.get('HOME', '') + '/.apptainer'}/cache/oci-tmp/{name}"
        await asyncio.to_thread(self._note_pull, Path(file).name)
        if digest := self.output.digest:
            await asyncio.to_thread(_link, self.runtime.commands.with_name(LINKS) / digest, file)
        return Pulled(Path(file).name, file, digest, is_own=not digest)

    async def _linked(self, digest: str) -> Pulled | None:
        link = self.runtime.commands.with_name(LINKS) / digest
        file = await asyncio.to_thread(lambda: link.readlink() if link.is_file() else None)
        return None if file is None or not await self._may_use(file.name) else Pulled(file.name, str(file), digest)

    # -- any engine --------------------------------------------------------------------------------------------------

    async def _execute(self, command: Sequence[str], more: Mapping[str, str]) -> list[str]:
        """Returns the lines of the output. The command gets a terminal, because engines show progress only there."""
        output = self.output = PullOutput()
        loop, (ours, theirs) = asyncio.get_running_loop(), _terminal()
        loop.add_reader(ours, _read, ours, output)
        try:
            env, stream = {**self._engine.env, **more}, os.fdopen(os.dup(theirs), "wb")
            code = await side_process.run_into(stream, command, env=env, cwd=Path("/"), seconds=PULL_SECONDS)
        except TimeoutError:
            raise self._failure(f"it took more than {PULL_SECONDS / 3_600:g} hours") from None
        finally:
            loop.remove_reader(ours)
            os.close(theirs)
            while _read(ours, output):
                pass
            os.close(ours)
        output.add("\n")
        if code:
            raise self._failure(" ".join(list(output.lines)[-ERROR_LINES:]) or f"exit code {code}")
        return list(output.lines)

    def _failure(self, message: str) -> PullFailed:
        cause = pull_output.cause_of(message)
        shown = Mask(self.login[1:] if self.login else ()).text(message)[-ERROR_CHARS:]
        hint = f"; for a private image, give the secrets {images.USERNAME} and {images.PASSWORD}"
        return PullFailed(
            f"{cause and f'{cause}: '}{self._engine.name} cannot pull the image {self.reference}: {shown}"
            + hint * (cause == pull_output.DENIED and not self.login),
            is_missing=cause == pull_output.NOT_FOUND,
        )


def _terminal() -> tuple[int, int]:
    """The end to read, which does not block, and the end to write."""
    try:
        ours, theirs = os.openpty()
        fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("4H", 200, 200, 0, 0))
    except OSError:  # the machine has no terminals, so there is no progress to show
        ours, theirs = os.pipe()
    os.set_blocking(ours, False)
    return ours, theirs


def _read(handle: int, output: PullOutput) -> bool:
    """Returns whether there was more."""
    try:
        data = os.read(handle, 1 << 16)
    except OSError:
        return False
    output.add(data.decode(errors="replace"))
    return bool(data)


def _link(link: Path, file: str) -> None:
    """Also removes the links to deleted files. Without a link, the registry is asked again. Blocks."""
    with suppress(OSError):
        link.parent.mkdir(exist_ok=True)
        for gone in [sibling for sibling in link.parent.iterdir() if not sibling.exists()]:
            gone.unlink()
        link.symlink_to(file)
