"""The kinds of jobs, by the name under which programs know them: see `coordination.jobs.kinds`."""

from coordination.jobs.kinds import *  # noqa: F403
from coordination.jobs.kinds import Catalogue as Catalogue
