"""What a node gives to the jobs that it confines: their reach, their users' homes, and their policies."""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

from config.settings import WRITABLE, Settings
from p2p.filestore.storing.job_storage import JOBS
from p2p.job_folder.folder_layout import TEMPORARY
from p2p.runner.confinement import landlock
from p2p.runner.confinement.policy import ConfinementPolicy
from p2p.runner.confinement.private_mounts import TERMINALS
from p2p.system.job_user import JobUser
from p2p.system.reach import Reach, is_within
from p2p.worker.confinement import gaps, homes, host, layout, paths, variables
from p2p.worker.confinement.host import SHARED_MEMORY, ConfinementSupport

HOMES = "homes"  # in the storage folder
TMP, VAR_TMP = "/tmp", "/var/tmp"  # noqa: S108
# A short link, in a place that each job has for itself, to a temporary folder from which it can rename files.
_TMP_LINK = f"{SHARED_MEMORY}/.tmp"
_SPARED = ("/dev", "/etc", "/opt", "/usr")  # they may be open only in part, and rarely have sockets
# The lookup of users and hosts, and NVIDIA's daemons.
SERVICES = (
    "/run/nscd", "/var/lib/sss/pipes", "/run/systemd/resolve", "/run/systemd/userdb", "/run/nvidia-persistenced",
    "/run/nvidia-fabricmanager",
)  # fmt: skip
# Root needs no capability to write to these.
_OF_ROOT = tuple(f"/proc/{name}" for name in ("sys", "sysrq-trigger", "irq", "bus", "fs", "scsi", "acpi"))


class ConfinementSite:
    """`own` are the node's files that jobs need. Blocks."""

    def __init__(self, settings: Settings, storage: Path, own: Sequence[Path], user: JobUser | None) -> None:
        self._settings, self._storage, self._own = settings, storage, own
        self.homes, self.user = storage.resolve() / HOMES, user
        self.host = ConfinementSupport(problem="it has no token") if settings.auth_token is None else host.examine(user)
        self._is_root, self._temporary_prefix = user is None and not os.getuid(), homes.temporary_prefix()
        self._account = layout.account(os.getuid() if user is None else user.uid)
        if user is not None:
            self.homes.mkdir(exist_ok=True)
            self.homes.chmod(0o711)
        self.refresh()

    def refresh(self) -> None:
        """Notices new devices, folders and sockets. Blocks."""
        self.paths = found = paths.find(self._settings, self._storage, self._own)
        self.obstacle = self.host.problem
        own = (self.homes, self._settings.data_dir, self._settings.auth_token_file, self._settings.tls_key)
        if any(path.resolve().is_relative_to(SHARED_MEMORY) for path in own if path is not None):
            self.obstacle = f"the node keeps files in {SHARED_MEMORY}, which jobs need"
        needed = [*map(Path, (*found.read, *found.write)), self.homes]
        places = filter(_is_real_folder, (TMP, VAR_TMP, SHARED_MEMORY, TERMINALS) if self.host.has_mounts else ())
        self._private = [place for place in places if not any(path.is_relative_to(place) for path in needed)]
        self._can_name_threads = (
            not self._is_root or bool(self._private) or not os.access("/proc/sys/vm/swappiness", os.W_OK)
        )
        # Landlock lets no file move to a folder with more rights, such as from a shared folder into the job's.
        self._with_sockets = [path for path in found.write if path not in (TMP, VAR_TMP)]
        if self.host.hides and TERMINALS not in self._private:  # a job without private places would get no mounts
            self.obstacle = f"it has no {TERMINALS}"
        reachable = (*found.read, *found.write) if self.host.hides else self._with_sockets
        self._gaps = tuple(gaps.of(self.host, self.user))
        self.ways_out = gaps.ways_out(self.host, self.user, reachable)
        is_on_one_disk = TMP in self._private and Path(TMP).stat().st_dev == self._storage.stat().st_dev
        self.moves_tmp = is_on_one_disk and not self.host.replaces_root  # into `homes`, which is on the jobs' mount
        self._of_mounts = self._plan_mounts() if self.host.has_mounts else ConfinementPolicy()

    def _plan_mounts(self) -> ConfinementPolicy:
        """The keys that describe the machine's files. Blocks."""
        found, policy = self.paths, ConfinementPolicy(adopted=layout.ssh_includes())
        if self.host.hides:
            opened = (*found.read, *found.write, *found.devices, *self._private, str(self.homes))
            policy["links"] = layout.links((*found.given, *SERVICES), opened)
        if self.host.replaces_root:
            policy["shows_later_mounts"] = any(
                is_within(mount_point, found.read) for mount_point in layout.automounts()
            )
        if self.host.covers_sockets:
            policy["kept"] = [os.path.realpath(self._storage / JOBS)]  # it may have thousands of entries
            policy["spared"], policy["disks"] = [*_SPARED, *layout.remote_mounts()], layout.disks()
        return policy

    def gaps(self) -> list[str]:
        """See `gaps.of`. Does not block."""
        found = list(self._gaps)
        if self.ways_out:
            programs = ", ".join(self.ways_out)
            found.insert(0, f"leave its confinement through {programs}, and read the node's credentials")
        if self.host.has_mounts and SHARED_MEMORY not in self._private:
            found.append(f"use the {SHARED_MEMORY} files of other jobs, because the node uses it")
        if self._with_sockets and self.host.abi >= landlock.SOCKET_PATHS:
            found.append("connect to Unix sockets in the shared folders that are marked :rw")
        if self._of_mounts.get("shows_later_mounts"):
            found.append("change files in read-only folders that are automounted while it runs (fixed in Linux 6.2)")
        if self.host.covers_sockets and TMP not in self._private:
            found.append(f"connect to Unix sockets that appear in {TMP}, because the node or work.shared_paths uses it")
        if TMP in self.paths.write:
            found.append(f"change the files of admins' jobs in {TMP}, because work.shared_paths has it")
        return found

    def problems(self) -> list[str]:
        """What confined jobs lack on this node, although its operator may expect them to have it."""
        found = list(self.paths.problems)
        if names := variables.with_logins(os.environ):
            found.append(f"members' jobs do not inherit {', '.join(names)}, because the address has a password")
        if TMP not in self._private and TMP not in self.paths.write:
            why = "the node has files there" if self.host.has_mounts else "it allows no user namespaces"
            found.append(f"members' jobs can use only $TMPDIR in {TMP}, because {why}")
        if self.host.replaces_root:
            found.append(
                "to members' jobs, their own folder, their home, /tmp and each shared folder are separate file systems "
                "(fixed in Linux 6.2)"
            )
        elif self.host.abi < landlock.TRUNCATION:
            found.append("members' jobs can truncate only files that they have opened (fixed in Linux 6.2)")
        if self.host.abi < landlock.RENAMES and not os.getuid():
            engines = "Apptainer" if self.user is None else "Docker or Podman"
            found.append(f"in {engines}, members' jobs cannot rename files between folders (fixed in Linux 5.19)")
        if not self._can_name_threads:
            found.append(
                "CUDA may fail in members' jobs, which run as root and cannot write to /proc; set work.job_user"
            )
        return found

    def is_shared(self, real: str) -> bool:
        """Whether `work.shared_paths` has this path or a folder above it."""
        folders = (os.path.realpath(entry.removesuffix(WRITABLE)) for entry in self._settings.work.shared_paths)
        return is_within(real, folders)

    def of_user(self, name: str | None) -> UserConfinement:
        """Does not block."""
        home = f"{self.homes}/{quote(name or '_', safe='').replace('.', '%2E')}"
        # It is short, because programs create Unix sockets there, whose paths have at most 107 bytes.
        prefix = f"{self.homes}/{self._temporary_prefix}" if self.moves_tmp else f"{TMP}/p2p-"
        return UserConfinement(self, home, prefix + hashlib.sha256(os.fsencode(home)).hexdigest()[:12])

    @property
    def links_tmpdir(self) -> bool:
        """Whether ``$TMPDIR`` is on the mount of the job's folder: the moved ``/tmp``, or else inside that folder."""
        return (self.moves_tmp or self.host.replaces_root) and SHARED_MEMORY in self._private

    def private(self, seen_at: Sequence[str]) -> list[str]:
        """The places that a job has for itself, unless it must see its folder in one that is otherwise closed."""
        needed = {place for place in (TMP, VAR_TMP) for path in seen_at if path.startswith(f"{place}/")}
        return [place for place in self._private if place not in needed]

    def policy(
        self, of: UserConfinement, directory: str, *, has_gpus: bool, seen_at: Sequence[str] = ()
    ) -> ConfinementPolicy:
        """`seen_at` are all paths that lead to `directory`, if there are several. Does not block."""
        private = {place: of.temporary if place in (TMP, VAR_TMP) else "" for place in self.private(seen_at)}
        writes_proc = has_gpus and self._can_name_threads  # NVIDIA's driver writes /proc/self/task/*/comm
        policy = self.host.policy(self.user) | self._of_mounts
        policy |= ConfinementPolicy(
            read=[*self.paths.read, "/proc", "/sys"],
            write=[*self.paths.write, *[SHARED_MEMORY] * (SHARED_MEMORY not in private)],
            own=[directory, of.home, of.temporary],
            listed=self.paths.listed,
            devices=[*self.paths.devices, *["/proc"] * writes_proc],
            sockets=[*SERVICES, *self._with_sockets],
            private=private,
            read_only=_OF_ROOT if writes_proc and self._is_root else (),
        )
        if self.host.replaces_root:
            policy["links"] = {**policy["links"], **{path: directory for path in seen_at if path != directory}}
        if self._account and ":" not in of.home:
            policy["account"] = ":".join([*self._account[:5], of.home, *self._account[6:]])
        if self.links_tmpdir:
            policy["temporary"] = {_TMP_LINK: of.temporary if self.moves_tmp else f"{directory}/{TEMPORARY}"}
        if self.host.covers_sockets:
            policy["kept"] = [*policy["kept"], *seen_at]
        return policy


class UserConfinement(NamedTuple):
    """That of one user's jobs. They share a `home` and a `temporary` folder, which is their ``/tmp`` if possible."""

    site: ConfinementSite
    home: str
    temporary: str

    def reach(self, directory: str) -> Reach:
        """Of a job or a build in `directory`."""
        return Reach(self.site.paths.read, (directory, self.home, *self.site.paths.write))

    def variables(self, seen_at: Sequence[str] = ()) -> Mapping[str, str]:
        own = {"HOME": self.home, "UV_CACHE_DIR": f"{self.home}/.cache/uv"}
        if TMP not in self.site.private(seen_at):
            own |= dict.fromkeys(("TMPDIR", "TMUX_TMPDIR", "P2P_TMP_DIR"), self.temporary)
        if self.site.links_tmpdir:
            own["TMPDIR"] = f"{_TMP_LINK}/."  # without the dot, find and tar would not follow the link
        if self.site.host.replaces_root:  # uv would warn that it cannot link files from the home
            own["UV_LINK_MODE"] = "copy"
        return own

    def make_folders(self) -> None:
        """Blocks. Raises OSError."""
        self.site.homes.mkdir(mode=0o700, parents=True, exist_ok=True)
        user = self.site.user
        for folder in map(Path, (self.home, self.temporary)):
            folder.mkdir(mode=0o700, exist_ok=True)
            status = folder.lstat()
            if not stat.S_ISDIR(status.st_mode) or status.st_uid not in (os.geteuid(), *host.ids(user)[:1]):
                raise FileExistsError(f"{folder} is a link, a file or another user's directory")
            if user is not None:
                os.lchown(folder, user.uid, user.gid)


def _is_real_folder(path: str) -> bool:
    return os.path.realpath(path) == path and Path(path).is_dir()
