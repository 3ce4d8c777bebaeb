"""The names that pickled jobs and the entry points of version 0.2 refer to."""

from p2p.client.integrations.submitit_plugin import P2PExecutor, P2PJob, P2PJobEnvironment

__all__ = ["P2PExecutor", "P2PJob", "P2PJobEnvironment"]
