"""Bugs to plant in the management of a cluster's voters. tests/raft/voter_bugs.py searches for them."""

from .base import Bug
from .care import CARE
from .changes import CHANGES
from .voter_planner import VOTER_PLANNER

BUGS: dict[str, Bug] = {**CHANGES, **VOTER_PLANNER, **CARE}
