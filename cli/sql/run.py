"""Runs an `ottla sql` query in an in-memory DuckDB database, with a view for each topic that the query names."""

import os
import re
import shutil
import signal
import tempfile
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import duckdb

from ottla.client import sync
from ottla.client.cluster.grants import advising_grants, grants_hint, to_consume
from ottla.client.errors import NotAuthorized, OttlaError
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.messages import eprint
from ottla.common.progress import Bar, progress

from ..sdk import advised
from .arguments import TableFlags, name_flags
from .names import ListingRefused, QueryTables, TableName, check_statements, find_tables, find_topics, quoted
from .results import ResultOptions, ResultWriter
from .scans import ScannedTable, ScannedTopic, warnings_at_end

_SETTINGS: dict[str, str | bool | int | float | list[str]] = {
    "autoinstall_known_extensions": False,
    "python_enable_replacements": False,  # a table's name would also be looked up among Python's variables
}
_NEEDS_QUOTES = re.compile(r"\b(?:from|join|describe|summarize|pivot)\s+((?:[\w.]+-|[\w.]*\b\d)[\w.-]*)", re.IGNORECASE)
_MISSING_TABLE = re.compile(r'Table with name "?([\w.-]+)"? does not exist')


class QueryFailed(OttlaError):
    """DuckDB has refused a query, or could not complete it."""

    code = "OTTLA-QUERY-FAILED"


def run_query(
    servers: str,
    query: str,
    flags: TableFlags,
    options: ResultOptions,
    *,
    skips: bool,
    lake: str | None = None,
    as_of: str | None = None,
) -> None:
    """Run a query and write its result. Raises OttlaError."""
    topics: list[ScannedTopic] = []
    with tempfile.TemporaryDirectory(prefix="ottla-sql-") as directory, warnings_at_end(topics):
        writer = ResultWriter(options, Path(directory))
        with progress("Reading", None) as bar, advised(servers, is_removal=True), _exit_on_signals(directory, bar):
            run = _QueryRun(query, flags, skips, topics, bar, as_of)
            with ThreadPoolExecutor(1) as thread:  # Python handles signals only in a main thread that is not in DuckDB
                thread.submit(run.run, servers, lake, directory, writer).result()
        if warning := writer.warning():
            eprint(f"Warning: {warning}")


@contextmanager
def _exit_on_signals(directory: str, bar: Bar) -> Iterator[None]:
    """In the block, let a signal remove ``directory`` and end the process at once, since threads may be blocked."""

    def end(number: int, frame: object) -> None:
        try:
            shutil.rmtree(directory, ignore_errors=True)
            bar.end()
        finally:
            os._exit(128 + number)

    is_main = threading.current_thread() is threading.main_thread()
    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP) if is_main else ()
    before = {each: signal.signal(each, end) for each in numbers if signal.getsignal(each) is not signal.SIG_IGN}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


class _QueryRun:
    """One run of a query. It adds the topics that it opens to ``topics``."""

    def __init__(
        self, query: str, flags: TableFlags, skips: bool, topics: list[ScannedTopic], bar: Bar, as_of: str | None
    ) -> None:
        self._as_of = as_of
        self._query, self._flags, self._skips, self._topics, self._bar = query, flags, skips, topics, bar
        self._lake_tables: list[ScannedTable] = []

    def run(self, servers: str, lake: str | None, directory: str, writer: ResultWriter) -> None:
        with ExitStack() as connections, ExitStack() as stack, self._own_errors():
            stack.callback(self._close_scans)  # after the database, whose threads use them
            database = stack.enter_context(duckdb.connect(config=_SETTINGS | {"temp_directory": f"{directory}/spill"}))
            database.execute("set TimeZone = 'UTC'; set enable_progress_bar = false")
            check_statements(database, self._query)
            tables = self._find_tables(database, lake)
            if lake is not None:
                tables = self._add_lake(lake, tables, database, connections)
            if self._as_of is not None and not self._lake_tables:
                hint = "Name a table of --lake. For topics, use --until."
                raise UsageProblem("--as-of is for Iceberg tables, and the query has none", hint=hint)
            client = connections.enter_context(sync.connect(servers)) if lake is None or tables.names else None
            if client is None:
                self._flags.check(())
            else:
                self._add_topics(client, database, tables)
            try:
                result = database.sql(self._query)
            except duckdb.CatalogException as error:
                if client is not None:
                    _check_permission(client, error)
                raise
            writer.write(result, self._check_scans, self._bar.end)

    def _find_tables(self, database: duckdb.DuckDBPyConnection, lake: str | None) -> QueryTables:
        try:
            return find_tables(database, self._query)
        except ListingRefused as error:
            if lake is None:
                raise
            from .lakes import read_errors, table_names

            with read_errors(QueryFailed):
                hint = f"--lake has {', '.join(table_names(lake)) or 'no tables yet'}. List topics: ottla topic ls"
            raise ListingRefused("SHOW is not supported", hint=hint) from error

    def _add_lake(
        self, lake: str, tables: QueryTables, database: duckdb.DuckDBPyConnection, stack: ExitStack
    ) -> QueryTables:
        """Create views for the query's Iceberg tables, and return its remaining table names."""
        from .lakes import lake_settings, open_tables, read_errors

        stack.enter_context(read_errors(QueryFailed))
        for catalog, settings in lake_settings(lake).items():
            own, tables = tables.split(catalog)
            for name, table in open_tables(settings, own, stack, self._as_of) if own.names else ():
                self._lake_tables.append(table.scans)
                database.register(source := f"ottla table {len(self._lake_tables)}", table)
                view = name if len(name) > 2 else (catalog, "main", name[1])
                _create_view(database, view, source, ".".join(name))
        return tables

    def _add_topics(self, client: sync.Client, database: duckdb.DuckDBPyConnection, tables: QueryTables) -> None:
        names = find_topics(tables, {topic.name for topic in client.admin.list_topics()})
        sources = {topic: f"ottla topic {topic}" for topic in names.values()}
        self._flags.check(sources)
        for topic, source in sources.items():
            try:
                self._topics.append(ScannedTopic(client, topic, self._flags.arguments(topic), self._skips, self._draw))
            except NotAuthorized as error:
                error.hint = grants_hint(error, to_consume(sources))  # those of a join, too
                raise
            database.register(source, self._topics[-1])
        for name, topic in {tuple(map(str.lower, name)): topic for name, topic in names.items()}.items():
            _create_view(database, name, sources[topic], topic)

    def _draw(self) -> None:
        self._bar.to(sum(each.done for each in self._topics), sum(each.total for each in self._topics) or None)

    def _check_scans(self) -> None:
        for table in (*self._topics, *self._lake_tables):
            if table.error is not None:
                raise table.error

    def _close_scans(self) -> None:
        for table in (*self._topics, *self._lake_tables):
            table.close()

    @contextmanager
    def _own_errors(self) -> Iterator[None]:
        """Convert DuckDB's errors in the block to OttlaError. If a scan has failed, raise its own error instead."""
        try:
            try:
                yield
            except duckdb.Error as error:
                self._check_scans()
                raise _explained(error, self._query) from error
            except RecursionError as error:
                raise QueryFailed("the query or its result is nested too deeply") from error
        except OttlaError as error:
            name_flags(error)
            raise


def _check_permission(client: sync.Client, error: duckdb.Error) -> None:
    """Raise NotAuthorized if the table that DuckDB reports as missing is a topic that the user may not see."""
    if missing := _MISSING_TABLE.search(str(error)):
        try:
            with advising_grants(to_consume([missing[1]])):
                client.admin.describe_topic(missing[1])
        except NotAuthorized:
            raise
        except OttlaError:  # DuckDB's error is reported
            pass


def _create_view(database: duckdb.DuckDBPyConnection, name: TableName, source: str, topic: str) -> None:
    """Create a view of the registered table ``source``, and the catalog and schema that a dotted ``name`` implies."""
    parts = [quoted(each) for each in name]
    try:
        if len(parts) > 2:
            database.execute(f"attach if not exists ':memory:' as {parts[0]}")
        for count in range(2 if len(parts) > 2 else 1, len(parts)):
            database.execute(f"create schema if not exists {'.'.join(parts[:count])}")
        database.execute(f"create view {'.'.join(parts)} as select * from temp.main.{quoted(source)}")
    except (duckdb.CatalogException, duckdb.ParserException, duckdb.BinderException) as error:
        if len(parts) == 1:
            raise
        raise UsageProblem(f"DuckDB cannot use {topic} as a name", hint=f"Quote it: {quoted(topic)}") from error


def _explained(error: duckdb.Error, query: str) -> OttlaError:
    message = str(error).strip()
    if missing := _MISSING_TABLE.search(message):
        if re.search(r"\bquery(_table)?\s*\(", query, re.IGNORECASE):
            return QueryFailed(f"the table {missing[1]} is not found", hint="A topic cannot be named inside a string.")
        return NotFound(f"there is no topic {missing[1]}", hint="List all topics: ottla topic ls")
    hint = ""
    if isinstance(error, duckdb.ParserException) and (name := _NEEDS_QUOTES.search(query)):
        hint = f"If {name[1]} is a topic, quote it: {quoted(name[1])}"
    elif isinstance(error, duckdb.BinderException) and "column" in message:
        hint = "See the columns with DESCRIBE TOPIC. For a field that the sample lacks, use --sample all or --type."
    elif "extension" in message.lower():
        hint = "ottla sql downloads no extensions. It uses those that you have installed with DuckDB."
    return QueryFailed(re.sub(r"\n+LINE (\d+): .*\n *\^+", r" (line \1)", message), hint=hint)
