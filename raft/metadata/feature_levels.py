"""Feature levels (like Kafka's metadata.version): what all members of a cluster understand.

See docs/internals/contributing.md for how to add something behind a feature level.

A cluster stays at its feature level until an operator finalizes an upgrade (SetLevel), which raises it by one. Until
then every node decides and writes exactly what the release that introduced this feature level does.
"""

from collections.abc import Mapping

from ..peers.feature_levels import KNOWN
from .commands import (
    AlterConfigs,
    AlterGroupConfigs,
    Body,
    CreatePartitions5,
    CreateTopic,
    RegisterBroker5,
    StampTrash,
    UndeleteTopic,
)
from .image import MetadataImage
from .legacy import COMMAND_LEVELS, EarlyGrowth
from .security.commands import AlterUsers2, RemoveUser2

NEWEST = KNOWN.newest

UNSYNCED_REPLICAS_LEVEL = 7
"""A registration names the replicas that a power cut may have harmed, and not those that it has left intact."""
RENAMING_UNDELETE_LEVEL = 7
"""An undeleted topic may take over the directories in the trash, whose names have their recovery points."""
DEFAULT_FACTOR_LEVEL = 7
"""A new topic's partitions record that nobody has chosen their number of replicas."""
UNLIMITED_RETENTION_LEVEL = 7
"""The default of ``retention.ms`` is -1, and no longer a week."""
SAFE_DEFAULTS_LEVEL = 7
"""An upgraded cluster gets the trash, as a new one does."""
REVOCATION_LEVEL = 7
"""Users have ids, and their removal or a new password ends what was issued or granted to them."""
STAMP_TRASH_LEVEL = 7
"""A time in the trash that came from a wrong or unconfirmed clock is replaced with the cluster time."""
TOMBSTONE_HOLDS_LEVEL = 7
"""Before a compaction, a replica asks the group coordinators which tombstones are unread."""
ANCESTRY_LEVEL = 7
"""A restored or mirrored topic has the timelines of its ancestor."""
GROWTH_OFFSETS_LEVEL = 7
"""The command that adds partitions has the end offsets of the existing ones."""
KEY_STATES_LEVEL = 7
"""The stored state of a queue has parked and postponed keys."""

_COMMANDS: Mapping[type, int] = {
    **COMMAND_LEVELS,
    RegisterBroker5: UNSYNCED_REPLICAS_LEVEL,
    AlterUsers2: REVOCATION_LEVEL,
    RemoveUser2: REVOCATION_LEVEL,
    StampTrash: STAMP_TRASH_LEVEL,
    UndeleteTopic: RENAMING_UNDELETE_LEVEL,
    CreatePartitions5: GROWTH_OFFSETS_LEVEL,
    # add new commands here, with the level that is not released yet
}


def level_of(body: Body) -> int:
    """Return the lowest feature level that supports this kind and version of command.

    Below that level, the command is refused with the same message that an older release would give.
    """
    if isinstance(body, CreateTopic | AlterConfigs | AlterGroupConfigs | EarlyGrowth):
        return body.level
    return _COMMANDS.get(type(body), 1)


def level_to_use(image: MetadataImage) -> int:
    """Return the feature level whose commands and configs brokers may use.

    It follows the cluster's feature level, but only once no older release can start on any member's data directory.
    """
    return image.open_level


def feature_level_error(body: Body, level: int) -> str | None:
    """Return an error message if the command needs a higher feature level than ``level``, or else None."""
    if (needed := level_of(body)) <= level:
        return None
    return (
        f"this needs level {needed}, but the cluster is at level {level}. "
        "When all nodes run the new release, type: ottla upgrade finalize"
    )
