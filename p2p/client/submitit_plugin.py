"""The names that stored pickles of jobs, and installed entry points, refer to."""

from p2p.client.integrations.submitit_plugin import P2PExecutor, P2PJob, P2PJobEnvironment

__all__ = ["P2PExecutor", "P2PJob", "P2PJobEnvironment"]
