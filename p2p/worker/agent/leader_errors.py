"""The errors that a worker's call to the leader may raise."""

from coordination.errors import OutcomeUnknown, Refused
from p2p.raft.driver import Overloaded

NO_ANSWER = (Refused, OutcomeUnknown, Overloaded)
