"""The errors of a call to the leader or the journal that may succeed when it is repeated."""

from coordination.errors import OutcomeUnknown, Refused
from p2p.raft.driver import Overloaded, Stopped

TRANSIENT_ERRORS = (Refused, OutcomeUnknown, Overloaded, Stopped)
