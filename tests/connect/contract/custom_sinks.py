"""A custom sink for each strategy."""

import sqlite3

from ottla.connect import Checkpoint, Sink, Strategy


class ByGroup(Sink):
    file: str

    checkpoint_strategy = Strategy.GROUP_OFFSETS

    async def open(self):
        self.database = sqlite3.connect(self.file)
        self.database.execute("CREATE TABLE IF NOT EXISTS lines (id UNIQUE, line)")
        self.database.execute("CREATE TABLE IF NOT EXISTS checkpoints (key PRIMARY KEY, checkpoint)")

    async def write(self, batch):
        with self.database as database:
            database.executemany("INSERT INTO lines VALUES (NULL, ?)", [(each.value.decode(),) for each in batch])


class ById(ByGroup):
    checkpoint_strategy = Strategy.RECORD_IDS

    async def write(self, batch):
        with self.database as database:
            lines = [(batch.record_id(each), each.value.decode()) for each in batch]
            database.executemany("INSERT OR IGNORE INTO lines VALUES (?, ?)", lines)


class ByCheckpoint(ByGroup):
    checkpoint_strategy = Strategy.STORED_CHECKPOINT

    def _stored(self):
        return {key: Checkpoint.parse(text) for key, text in self.database.execute("SELECT * FROM checkpoints")}

    async def load_checkpoints(self, partitions):
        return self._stored().values()

    async def write(self, batch):
        with self.database as database:
            database.execute("BEGIN IMMEDIATE")
            for update in batch.checkpoints:
                update.check(self._stored().get(update.new.key))
                database.execute("REPLACE INTO checkpoints VALUES (?, ?)", (update.new.key, str(update.new)))
            await super().write(batch)
