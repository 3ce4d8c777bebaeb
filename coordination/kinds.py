"""The public import path of `coordination.jobs.kinds`."""

from coordination.jobs.kinds import *  # noqa: F403
from coordination.jobs.kinds import Catalogue as Catalogue
