"""What a confined process may use. It is a plain mapping, which is sent as msgpack and as JSON."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypedDict


class ConfinementPolicy(TypedDict, total=False):
    """Only `abi` is required. A path stands for all below it, and one that does not exist is skipped."""

    abi: int  # the version of Landlock to use, at most the kernel's
    read: Sequence[str]
    write: Sequence[str]
    own: Sequence[str]  # folders that are created, and are writable. Unix sockets in them can be reached
    listed: Sequence[str]  # folders whose names can be read
    devices: Sequence[str]  # existing files that can be written
    sockets: Sequence[str]  # further folders whose sockets can be reached
    private: Mapping[str, str]  # see `private_mounts.make`
    read_only: Sequence[str]  # likewise
    adopted: Sequence[str]  # see `private_mounts.adopt`
    account: str  # likewise
    temporary: Mapping[str, str]  # a link to make, for ``$TMPDIR``, and the folder to which it leads
    has_own_root: bool  # it sees no other files: in a container, or with `private` through `hiding.replace_root`
    needs_user_namespace: bool  # in place of the domain, which version 1 does not give to a process with its own root
    shows_later_mounts: bool  # in its own root. They are writable, even in a folder that is not
    kept: Sequence[str]  # with this key, `hiding.cover` hides sockets. It also keeps the writable folders
    spared: Sequence[str]  # likewise
    disks: Sequence[str]  # likewise
    links: Mapping[str, str]  # the targets of the links that `hiding` must preserve
    user: Sequence[int]  # the uid, gid and groups to change to
    handed_over: Sequence[str]  # further folders to give to that user
    is_in_command: bool  # the command line runs `launcher`, so the runner provides only the link
