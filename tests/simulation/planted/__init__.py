"""Bugs to plant, each a mistake of a real system. They show which mistakes the fault injection cannot find.

python -m tests.chaos bugs --only ack_early                         search for one, as tests/chaos/seed_searches.py says
python -m tests.simulation.run --seeds 0:20 --plant ack_early       the same in the simulation's own story
"""

from .balancing import BALANCING
from .base import Bug
from .cleaning import CLEANING
from .groups import GROUPS
from .keys import KEYS
from .log import LOG
from .membership import MEMBERSHIP
from .metadata import METADATA
from .mirrored_topics import MIRRORED_TOPICS
from .moves import MOVES
from .operations import OPERATIONS
from .queues import QUEUES
from .replication import REPLICATION
from .security import SECURITY
from .tiering import TIERING
from .transactions import TRANSACTIONS

BUGS: dict[str, Bug] = {
    **REPLICATION,
    **MEMBERSHIP,
    **METADATA,
    **MOVES,
    **BALANCING,
    **OPERATIONS,
    **LOG,
    **CLEANING,
    **GROUPS,
    **TRANSACTIONS,
    **QUEUES,
    **KEYS,
    **SECURITY,
    **TIERING,
    **MIRRORED_TOPICS,
}
PLANTED = {name: bug.plant for name, bug in BUGS.items()}
