"""Bugs to plant in the care for a cluster. tests/raft/voter_bugs.py hunts them."""

from .base import Bug
from .care import CARE
from .changes import CHANGES
from .voter_planner import KEEPER

BUGS: dict[str, Bug] = {**CHANGES, **KEEPER, **CARE}
