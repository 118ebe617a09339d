"""The writer of the outbox, with each database library, judged by what a second connection finds in the table."""

import json
import sqlite3
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

import ottla.client.sync
from ottla.client import Avro, ConfigError, Outbox, RecordTooLarge, RequestFailed, UnencodableRecord
from ottla.client.outbox.table import decode_headers
from ottla.client.outbox.writer import AutocommitOutbox
from ottla.protocol.jobs import DELIVER_AT
from tests.connect.postgres_server import postgres

psycopg = pytest.importorskip("psycopg")
sqlalchemy = pytest.importorskip("sqlalchemy")
orm = pytest.importorskip("sqlalchemy.orm")
async_orm = pytest.importorskip("sqlalchemy.ext.asyncio")


@dataclass
class Order:
    number: int


OUTBOX = Outbox(key=str, value=Order)


@dataclass
class Database:
    dialect: str
    location: str

    def query(self, statement: str) -> list[Any]:
        connect = sqlite3.connect if self.dialect == "sqlite" else psycopg.connect
        with closing(connect(self.location)) as connection, connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def numbers(self) -> list[int]:
        return [json.loads(value)["number"] for (value,) in self.query("SELECT value FROM ottla_outbox ORDER BY id")]

    def url(self, driver: str) -> str:
        if self.dialect == "sqlite":
            return f"sqlite+{driver}:///{self.location}"
        return self.location.replace("postgresql:", f"postgresql+{driver}:")


@pytest.fixture(scope="module")
def postgres_url() -> Iterator[str]:
    with postgres() as url:
        yield url


@pytest.fixture
def database(request: pytest.FixtureRequest, tmp_path: Path) -> Database:
    """A database without the table."""
    if request.param == "sqlite":
        return Database("sqlite", str(tmp_path / "shop.db"))
    made = Database("postgresql", request.getfixturevalue("postgres_url"))
    made.query("DROP TABLE IF EXISTS ottla_outbox")
    return made


def cases(sqlite: list[str], postgresql: list[str]) -> pytest.MarkDecorator:
    on_server = [pytest.param("postgresql", kind, marks=pytest.mark.real_system) for kind in postgresql]
    chosen = [*(("sqlite", kind) for kind in sqlite), *on_server]
    return pytest.mark.parametrize(("database", "kind"), chosen, indirect=["database"])


@contextmanager
def opened(database: Database, kind: str, *, autocommit: bool = False) -> Iterator[Any]:
    """Yield a connection as its library makes it by default, but with rows as dictionaries where that is a choice."""
    library, _, driver = kind.partition("+")
    if driver:
        pytest.importorskip("sqlite3" if driver == "pysqlite" else driver)
        engine = sqlalchemy.create_engine(database.url(driver), isolation_level="AUTOCOMMIT" if autocommit else None)
        scoped = orm.scoped_session(orm.sessionmaker(engine))
        made = {"connection": engine.connect, "session": scoped, "scoped": lambda: scoped}[library]()
        with closing(made):
            yield made
        engine.dispose()
        return
    if kind == "sqlite3":
        made = sqlite3.connect(database.location, isolation_level=None if autocommit else "DEFERRED")
        made.row_factory = sqlite3.Row
    elif kind == "sqlite3-autocommit":
        made = sqlite3.connect(database.location, autocommit=autocommit)
    elif kind == "psycopg2":
        made = pytest.importorskip("psycopg2").connect(database.location)
        made.autocommit = autocommit
    else:
        cursors = psycopg.RawCursor if kind == "psycopg-raw" else psycopg.Cursor
        made = psycopg.connect(
            database.location, autocommit=autocommit, row_factory=psycopg.rows.dict_row, cursor_factory=cursors
        )
    with closing(made):
        yield made


BLOCKING = cases(
    ["sqlite3", "sqlite3-autocommit", "connection+pysqlite", "session+pysqlite", "scoped+pysqlite"],
    ["psycopg", "psycopg-raw", "psycopg2", "connection+psycopg", "session+psycopg", "session+psycopg2"],
)


@BLOCKING
def test_a_record_is_committed_and_rolled_back_with_its_transaction(database: Database, kind: str) -> None:
    database.query(OUTBOX.ddl(database.dialect))
    with opened(database, kind) as connection:
        OUTBOX.send(connection, "orders", Order(1))
        assert database.numbers() == []
        connection.commit()
        OUTBOX.send(connection, "orders", Order(2))
        connection.rollback()
        OUTBOX.send(connection, "orders", Order(3), "key", {"name": b"\x00\xff"})
        OUTBOX.send(connection, "orders", Order(4))
        connection.commit()
        OUTBOX.send(connection, "orders", Order(5))
    assert database.numbers() == [1, 3, 4]


@BLOCKING
def test_autocommit_is_refused_outside_a_transaction(database: Database, kind: str) -> None:
    database.query(OUTBOX.ddl(database.dialect))
    with opened(database, kind, autocommit=True) as connection:
        with pytest.raises(ConfigError, match="autocommit mode and outside a transaction"):
            OUTBOX.send(connection, "orders", Order(1))
        AutocommitOutbox(value=Order).send(connection, "orders", Order(2))
    assert database.numbers() == [2]


@cases(["sqlite3", "sqlite3-autocommit"], ["psycopg"])
def test_an_explicit_transaction_counts_in_autocommit_mode(database: Database, kind: str) -> None:
    database.query(OUTBOX.ddl(database.dialect))
    with opened(database, kind, autocommit=True) as connection:
        for number, end in enumerate(("ROLLBACK", "COMMIT")):
            connection.execute("BEGIN")
            OUTBOX.send(connection, "orders", Order(number))
            connection.execute(end)
    assert database.numbers() == [1]


@BLOCKING
def test_a_missing_table_names_the_remedy_which_works(database: Database, kind: str) -> None:
    with opened(database, kind) as connection:
        with pytest.raises(ConfigError, match=r"ottla_outbox does not exist.*create_table"):
            OUTBOX.send(connection, "orders", Order(1))
        connection.rollback()
        OUTBOX.create_table(connection)
        if kind == "sqlite3-autocommit":  # which is always in a transaction
            connection.commit()
        assert database.numbers() == []
        OUTBOX.send(connection, "orders", Order(2))
        OUTBOX.create_table(connection)
        assert database.numbers() == [], "the caller's open transaction is not committed"
        connection.commit()
    assert database.numbers() == [2]


@cases(["sqlite3"], ["psycopg"])
def test_several_connections_create_the_table_at_once(database: Database, kind: str) -> None:
    together = threading.Barrier(6)

    def create(_: int) -> None:
        with opened(database, kind) as connection:
            together.wait(60)
            OUTBOX.create_table(connection)

    with ThreadPoolExecutor(together.parties) as threads:
        for _ in range(3):
            database.query("DROP TABLE IF EXISTS ottla_outbox")
            list(threads.map(create, range(together.parties)))
    assert database.numbers() == []


@asynccontextmanager
async def aopened(database: Database, kind: str, *, autocommit: bool = False) -> AsyncIterator[Any]:
    library, _, driver = kind.partition("+")
    module = pytest.importorskip(driver or library)
    if driver:
        level = "AUTOCOMMIT" if autocommit else None
        engine = async_orm.create_async_engine(database.url(driver), isolation_level=level)
        scoped = async_orm.async_scoped_session(async_orm.async_sessionmaker(engine), lambda: 0)
        async with engine.connect() if library == "connection" else scoped() as made:
            yield scoped if library == "scoped" else made
        await engine.dispose()
    elif kind == "asyncpg":
        async with module.create_pool(database.location, min_size=1) as pool, pool.acquire() as made:
            yield made
    elif kind == "aiosqlite":
        async with module.connect(database.location, isolation_level=None if autocommit else "DEFERRED") as made:
            yield made
    else:
        async with await module.AsyncConnection.connect(database.location, autocommit=autocommit) as made:
            yield made


ASYNCHRONOUS = cases(
    ["aiosqlite", "connection+aiosqlite", "session+aiosqlite", "scoped+aiosqlite"],
    ["psycopg", "asyncpg", "connection+psycopg", "session+psycopg", "connection+asyncpg", "session+asyncpg"],
)


@ASYNCHRONOUS
async def test_asend_is_part_of_its_transaction(database: Database, kind: str) -> None:
    async with aopened(database, kind) as connection:

        async def send(number: int, commits: bool) -> None:
            ending = connection.transaction() if kind == "asyncpg" else connection
            if kind == "asyncpg":
                await ending.start()
            try:
                await OUTBOX.asend(connection, "orders", Order(number), "key" if commits else None)
            finally:
                await (ending.commit() if commits else ending.rollback())

        with pytest.raises(ConfigError, match="does not exist"):
            await send(1, commits=False)
        await OUTBOX.acreate_table(connection)
        assert database.numbers() == []
        await send(2, commits=False)
        await send(3, commits=True)
    assert database.numbers() == [3]


@ASYNCHRONOUS
async def test_asynchronous_connections_are_refused_in_autocommit_and_by_send(database: Database, kind: str) -> None:
    database.query(OUTBOX.ddl(database.dialect))
    async with aopened(database, kind, autocommit=True) as connection:
        with pytest.raises(ConfigError, match="autocommit"):
            await OUTBOX.asend(connection, "orders", Order(1))
        with pytest.raises(ConfigError, match=r"await outbox\.asend"):
            OUTBOX.send(connection, "orders", Order(2))
    assert database.numbers() == []


DJANGO = """
import sys, django, pytest
from django.conf import settings
from django.db import connection, connections, transaction
from ottla.client import ConfigError, Outbox

settings.configure(DEBUG=True, DATABASES={"default": %r})
django.setup()
outbox = Outbox(value=dict)
with pytest.raises(ConfigError, match="does not exist"), transaction.atomic():
    outbox.send(connection, "orders", {"number": 0})
outbox.create_table(connection)
connection.close()
with pytest.raises(ConfigError, match="atomic"):
    outbox.send(connection, "orders", {"number": 1})
with transaction.atomic():
    outbox.send(connection, "orders", {"number": 2}, headers={"a": b"1"})
    with pytest.raises(KeyError), transaction.atomic():
        outbox.send(connection, "orders", {"number": 3})
        raise KeyError
    outbox.send(connections["default"], "orders", {"number": 4})
with pytest.raises(KeyError), transaction.atomic():
    outbox.send(connection, "orders", {"number": 5})
    raise KeyError
with pytest.raises(ConfigError, match="not a connection"):
    outbox.send(connections, "orders", {"number": 6})
"""


@pytest.mark.slow
@cases(["sqlite3"], ["postgresql"])
def test_django_needs_atomic_and_its_savepoints_count(database: Database, kind: str) -> None:
    pytest.importorskip("django")
    settings = {"ENGINE": f"django.db.backends.{kind}", "NAME": database.location}
    if kind == "postgresql":
        parts = psycopg.conninfo.conninfo_to_dict(database.location)
        settings |= {"NAME": parts.pop("dbname"), **{name.upper(): value for name, value in parts.items()}}
    subprocess.run([sys.executable, "-c", DJANGO % settings], check=True)
    assert database.numbers() == [2, 4]


@pytest.fixture
def memory() -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(":memory:")) as connection:
        OUTBOX.create_table(connection)
        yield connection


def test_a_row_has_the_record_as_a_producer_encodes_it(memory: sqlite3.Connection) -> None:
    headers = [("a", b"1"), ("é", None), ("a", b"")]
    due = datetime(2040, 1, 1, tzinfo=UTC)
    OUTBOX.send(memory, "orders", Order(7), "ä", headers, timestamp_ms=1_700_000_000_000, deliver_at=due)
    OUTBOX.send(memory, "orders", None, "gone")
    first, second = memory.execute("SELECT topic, key, value, timestamp_ms, headers FROM ottla_outbox ORDER BY id")
    assert first[:4] == ("orders", "ä".encode(), b'{"number":7}', 1_700_000_000_000)
    assert decode_headers(first[4]) == (*headers, (DELIVER_AT, b"2208988800000"))
    assert (second[2], second[4]) == (None, None)


@pytest.mark.parametrize(
    ("wrong", "error"),
    [
        ({"topic": "my orders"}, RequestFailed),
        ({"topic": "__consumer_offsets"}, RequestFailed),
        ({"topic": None}, TypeError),
        ({"value": {"number": 1}}, UnencodableRecord),
        ({"key": 1}, UnencodableRecord),
        ({"key": "k" * (1 << 20)}, RecordTooLarge),
        ({"headers": {"name": 7}}, TypeError),
        ({"timestamp_ms": 1_700_000_000}, RequestFailed),
        ({"delay_s": -1}, ConfigError),
    ],
)
def test_what_would_fail_in_the_relay_is_refused_at_the_call(
    memory: sqlite3.Connection, wrong: dict[str, Any], error: type[Exception]
) -> None:
    with pytest.raises(error):
        OUTBOX.send(memory, **{"topic": "orders", "value": Order(1), **wrong})
    assert not memory.in_transaction


def test_the_size_limit_can_follow_that_of_the_topics(memory: sqlite3.Connection) -> None:
    Outbox(max_message_bytes=3 << 20).send(memory, "orders", bytes(2 << 20))


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: Outbox(value=Avro(Order)), "schema registry"),
        (lambda: Outbox(table="orders; --"), "table is"),
        (lambda: Outbox(max_message_bytes=0), "above 0"),
        (lambda: OUTBOX.ddl("mysql"), "not with 'mysql'"),
        (lambda: OUTBOX.send(sqlalchemy.create_engine("sqlite://"), "t", None), "Engine is not a connection"),
        (lambda: OUTBOX.send(orm.sessionmaker(), "t", None), "sessionmaker is not a connection"),
        (lambda: OUTBOX.send(orm.Session(), "t", None), "no default database"),
        (lambda: OUTBOX.send("orders", "t", None), "str is not a connection"),
    ],
)
def test_mistakes_are_refused(make: Callable[[], object], message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        make()


async def test_asend_refuses_a_blocking_connection(memory: sqlite3.Connection) -> None:
    with pytest.raises(ConfigError, match=r"not asynchronous.*outbox\.send"):
        await OUTBOX.asend(memory, "orders", Order(1))


def test_both_sdks_have_it_and_it_imports_no_database_library() -> None:
    assert ottla.client.sync.Outbox is Outbox
    program = "import sys; from ottla.client import Outbox; Outbox(); print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True).stdout.split()
    assert not {"django", "sqlalchemy", "psycopg", "psycopg2", "asyncpg", "sqlite3"} & set(loaded)


@cases(["pysqlite"], ["psycopg"])
def test_a_session_writes_its_changes_before_the_record(database: Database, kind: str) -> None:
    """Their row locks order the records of one entity. A listener may also send while the session flushes."""

    class Base(orm.DeclarativeBase):
        pass

    class Stock(Base):
        __tablename__ = "stock"
        number = orm.mapped_column(sqlalchemy.Integer, primary_key=True)

    database.query(OUTBOX.ddl(database.dialect))
    with opened(database, f"session+{kind}") as session:
        Base.metadata.create_all(session.connection())
        sqlalchemy.event.listen(session, "after_flush", lambda *_: OUTBOX.send(session, "orders", Order(1)))
        session.add(Stock(number=1))
        OUTBOX.send(session, "orders", Order(2))
        session.commit()
    assert database.numbers() == [1, 2]
