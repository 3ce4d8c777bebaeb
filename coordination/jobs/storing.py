"""Describes a job whose process has exited, and whose files are not safe yet. Pure."""

from coordination.jobs.received import AnyRecord
from coordination.wording import few


def storing_text(record: AnyRecord) -> str:
    """For a record with the field `storing`."""
    members = record["storing"]
    text = f"its process has exited on {few([one['worker'] for one in members], 3)}, and its files are being copied"
    if any(one["holds_resources"] for one in members):
        return f"{text}; it keeps its resources until the files of earlier jobs there are safe"
    return f"{text}; its resources there are free for other jobs"
