"""Rows of ``ottla_connect_offsets`` whose column ``sink`` has only the setting ``table``."""

from .destination import Database


async def adopt_offsets(database: Database, setting: str, topic: str, sink: str) -> None:
    """Convert the rows of a topic, by giving them today's value ``sink``."""
    await database.query("UPDATE ottla_connect_offsets SET sink = ? WHERE sink = ? AND topic = ?", sink, setting, topic)


async def unadopted_topics(database: Database, setting: str) -> set[str]:
    """Return the topics that still have such rows, because no sink has read them since."""
    rows = await database.query("SELECT topic FROM ottla_connect_offsets WHERE sink = ?", setting)
    return {topic for (topic,) in rows}
