"""The interface through which `lead` and `join` start an engine."""

from __future__ import annotations

from typing import Any, Protocol


class ClusterEngine(Protocol):
    """An engine whose processes form a cluster for a driver. Rank 0 creates the `welcome`, which members need to
    join."""

    title: str  # display name
    module: str  # the module that the driver's Python must have
    package: str  # the package that provides it
    oldest: tuple[int, ...]  # its first release that can authenticate, or empty for any

    def environment(self, welcome: dict[str, Any]) -> dict[str, str]:
        """The environment of the engine's processes. `welcome` is empty for the head."""

    def head(self, host: str) -> list[str]:
        """The command of the process that all others connect to. It listens at `host`."""

    def welcome(self) -> dict[str, Any] | None:
        """None until the head can be reached."""

    def worker(self, welcome: dict[str, Any], host: str) -> list[str]:
        """The command of a member's worker at `host`. Empty on rank 0 if the head is also a worker."""

    def all_there(self, welcome: dict[str, Any]) -> list[str]:
        """A command that exits with 0 once every member has joined."""

    def driver(self, welcome: dict[str, Any]) -> dict[str, str]:
        """The driver's environment variables."""

    def described(self, welcome: dict[str, Any]) -> str:
        """A message with the cluster's addresses."""

    def clean_up(self) -> None:
        """Deletes the engine's temporary files on this machine."""
