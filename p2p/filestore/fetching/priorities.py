"""Which downloads use a node's link first (`fetches`)."""

from enum import IntEnum


class Priority(IntEnum):
    REPAIR = 0  # a further copy of an older tree
    NORMAL = 1
