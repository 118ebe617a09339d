"""The guide for MySQL runs with the real MySQL, Kafka Connect and Debezium, and copies each column type exactly."""

import getpass
import os
import subprocess
from contextlib import closing
from datetime import date, datetime

import psycopg
import pytest
from psycopg.types.string import TextLoader

from ottla.client.testing import cluster
from ottla.connect.connectors.iceberg.catalog import CatalogAccess, open_catalog
from tests.connect.postgres_server import binaries, postgres
from tests.connect.servers import running
from tests.helpers.polling import wait_until
from tests.helpers.ports import free_ports
from tests.manual.pages import COMMAND, ROOT, Reader, blocks_of

from .mysql_types import KEY_TYPES, TYPES, single

pytestmark = [pytest.mark.real_system, pytest.mark.nightly]
TABLES = {"kinds": list(TYPES), "keyed": KEY_TYPES}
*SETUP, SNAPSHOT, REPLACEMENT = blocks_of(ROOT / "docs/guides/mysql.md")
STREAMED, LAST = 10, 99
CHANGED_BY_THE_SNAPSHOT = {(3, "FLOAT"): single(1.23457), (2, "YEAR"): 2000}
"""What Debezium itself changes, by the row and the type. The guide lists these."""


@pytest.fixture
def reader(tmp_path):
    """A reader with the servers and commands that the guide requires. ``addresses`` replaces those of its files."""
    prefix, jars = os.environ.get("TESTS_MYSQL", ""), os.environ.get("TESTS_DEBEZIUM_MYSQL_JARS", "")
    if not os.path.isdir(prefix) or not os.path.isdir(jars):
        pytest.skip("OTTLA_MYSQL and OTTLA_DEBEZIUM_MYSQL_JARS do not name MySQL and the jars of mysql-pom.xml")
    (tmp_path / "home/plugins").mkdir(parents=True)
    reader, (port, rest_port) = Reader(tmp_path / "home"), free_ports(2)
    commands = {
        "mysql": f"{prefix}/bin/mysql --no-defaults -h 127.0.0.1 -P {port} -u root --default-character-set=utf8mb4",
        "connect-standalone.sh": f"java -XX:TieredStopAtLevel=1 -cp '{jars}/*' "
        "org.apache.kafka.connect.cli.ConnectStandalone",
    }
    for name, command in commands.items():
        (reader.directory / name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        (reader.directory / name).chmod(0o755)
    server = [f"{prefix}/bin/mysqld", "--no-defaults", f"--datadir={tmp_path}/data", f"--user={getpass.getuser()}"]
    subprocess.run([*server, "--initialize-insecure"], check=True, capture_output=True)
    server += [f"--port={port}", "--bind-address=127.0.0.1", "--socket=socket", "--mysqlx=OFF"]
    server += ["--default-time-zone=+05:30"]
    with running(server, port, tmp_path), postgres() as url, cluster(1, kafka=True) as nodes:
        path = f"{reader.directory}:{reader.environment['PATH']}:{binaries()}"
        reader.environment |= {"REPORTS_URL": url, "OTTLA_SERVERS": ",".join(nodes), "PATH": path}
        reader.addresses = {"=3306": f"={port}", ":8083": f":{rest_port}", "127.0.0.1:9092": nodes.kafka_servers[0]}
        yield reader
        for _, process, log in reader.running:
            process.kill()
            process.wait()
            print(log.read_text()[-5000:])


def mysql(reader, statements):
    text = f"SET time_zone = '+00:00'; CREATE DATABASE IF NOT EXISTS shop CHARSET utf8mb4; USE shop; {statements}"
    return subprocess.check_output([reader.directory / "mysql", "-N"], input=text, encoding="utf-8")


def insert(reader, table, first_id):
    """Insert the edge values, and NULL where that is allowed."""
    columns = [TYPES[name][1] for name in TABLES[table]]
    rows = [[values[number % len(values)] for values in columns] for number in range(4)]
    rows += [["NULL"] * len(columns)] if table == "kinds" else []
    texts = (f"({number},{','.join(map(str, row))})" for number, row in enumerate(rows, first_id))
    mysql(reader, f"INSERT INTO {table} VALUES {','.join(texts)}")


def in_mysql(reader, table):
    selected = ["id", *(TYPES[name][0].selected.format(f"c{number}") for number, name in enumerate(TABLES[table]))]
    lines = mysql(reader, f"SELECT {','.join(f'HEX(CAST({each} AS CHAR))' for each in selected)} FROM {table}")
    return [
        [None if cell == "NULL" else bytes.fromhex(cell).decode() for cell in line.split("\t")]
        for line in lines.splitlines()
    ]


def in_postgres(reader, table):
    with psycopg.connect(reader.environment["REPORTS_URL"]) as database:
        database.adapters.register_loader("jsonb", TextLoader)
        exists = database.execute("SELECT to_regclass(%s)", [table]).fetchone()[0]
        return database.execute(f"SELECT * FROM {table}").fetchall() if exists else []


def in_iceberg(reader, table):
    with closing(open_catalog(CatalogAccess(str(reader.directory / "lake"), ""), create=False)) as catalog:
        if not catalog.table_exists(f"shop.{table}"):
            return []
        rows = catalog.load_table(f"shop.{table}").scan().to_arrow().to_pylist()
    return [[value for name, value in row.items() if name != "_rest"] for row in rows]


def cells(table, rows):
    return {
        (int(row[0]), name): None if value is None else TYPES[name][0].normalized(value)
        for row in rows
        for name, value in zip(TABLES[table], row[1:], strict=False)
    }


def follow(reader, *blocks, table="orders"):
    for block in blocks:
        if name := block.options.get("save"):
            text = block.text
            for shown, real in reader.addresses.items():
                text = text.replace(shown, real)
            (reader.directory / name).write_text(text)
        for command, shown in COMMAND.findall(block.text.replace("orders", table)):
            reader.enter(f"exec {command}", shown, block.options)


def test_both_copies_equal_mysql(reader):
    for table, names in TABLES.items():
        columns = ",".join(f"c{number} {name}" for number, name in enumerate(names))
        key = "".join(f",c{number}" for number in range(len(names)) if table == "keyed")
        mysql(reader, f"CREATE TABLE {table} (id INT, {columns}, PRIMARY KEY (id{key}))")
        insert(reader, table, 0)
    zeros = "SET sql_mode = ''; INSERT INTO zeros VALUES ({}, 0, 0)"
    mysql(reader, f"CREATE TABLE zeros (id INT PRIMARY KEY, a DATE, b DATE NOT NULL); {zeros.format(1)}")
    follow(reader, *SETUP)
    mysql(reader, f"TRUNCATE orders; {zeros.format(2)}")
    for table in TABLES:
        insert(reader, table, STREAMED)
        insert(reader, table, 20)
        for read in (in_postgres, in_iceberg):
            wait_until(lambda read=read, table=table: 23 in [row[0] for row in read(reader, table)])
        mysql(reader, f"DELETE FROM {table} WHERE id IN (20, 21); UPDATE {table} SET c0 = 5 WHERE id = 22")
        mysql(reader, f"ALTER TABLE {table} ADD added YEAR; UPDATE {table} SET id = {LAST}, added = 2006 WHERE id = 23")
    differences = {}
    for table in TABLES:
        expected = cells(table, in_mysql(reader, table))
        expected |= {at: value for at, value in CHANGED_BY_THE_SNAPSHOT.items() if at in expected}
        for read in (in_postgres, in_iceberg):
            wait_until(lambda read=read, table=table: (LAST, 2006) in [(it[0], it[-1]) for it in read(reader, table)])
            copied = cells(table, rows := read(reader, table))
            assert copied.keys() == expected.keys()
            assert len(rows) == len({row[0] for row in rows})
            differences |= {
                (read.__name__, table, *at): (value, copied[at])
                for at, value in expected.items()
                if copied[at] != value
            }
    assert not differences, "\n".join(map(str, differences.items()))
    wait_until(lambda: len(in_postgres(reader, "zeros")) == 2)
    assert {row[1:] for row in in_postgres(reader, "zeros")} == {(None, date(1970, 1, 1))}
    log = reader.running[-1][2]
    for sink in ("reports", "lake"):  # at the TRUNCATE
        wait_until(lambda sink=sink: f"resolve {sink} --to mysql.shop.orders:0:" in log.read_text())


def test_a_table_with_cascades_is_held_until_they_are_ignored(reader):
    """MySQL 8.4 logs no cascades, so the copy would keep the addresses of a deleted customer."""
    child = "CREATE TABLE {} (id INT PRIMARY KEY, owner INT COMMENT 'on delete cascade'{}); INSERT {} VALUES (1, 1)"
    foreign_key = "FOREIGN KEY (owner) REFERENCES customers (id) ON DELETE {}"
    mysql(reader, "CREATE TABLE customers (id INT PRIMARY KEY); INSERT INTO customers VALUES (1)")
    mysql(reader, child.format("addresses", f", {foreign_key.format('CASCADE')}", "addresses"))
    mysql(reader, child.format("notes", "", "notes"))
    follow(reader, *SETUP)
    command, sinks, log = reader.running[-1]
    wait_for_rows(reader, "notes", [(1, 1)])
    mysql(reader, f"ALTER TABLE notes ADD {foreign_key.format('SET NULL')}; RENAME TABLE notes TO remarks")
    mysql(reader, "INSERT INTO remarks VALUES (2, 1)")
    for cause in ("addresses has a foreign key with ON DELETE CASCADE", "remarks has a foreign key with ON DELETE SET"):
        wait_until(lambda cause=cause: log.read_text().count(cause) >= 2)
    reader.running.pop()
    sinks.terminate()
    sinks.wait()
    file = reader.directory / "copies.toml"
    file.write_text(file.read_text().replace('format = "debezium"', 'format = "debezium"\nmysql_cascades = "ignore"'))
    reader.enter(command)
    wait_for_rows(reader, "addresses", [(1, 1)])


def wait_for_rows(reader, table, expected):
    wait_until(lambda: all(sorted(map(tuple, read(reader, table))) == expected for read in (in_postgres, in_iceberg)))


def test_the_copies_follow_migrations_or_the_guides_remedy_works(reader):
    mysql(reader, "CREATE TABLE wide (id INT PRIMARY KEY, b LONGBLOB); INSERT INTO wide (id) VALUES (1), (2), (3)")
    mysql(reader, "CREATE TABLE typed (id INT PRIMARY KEY, n INT, d DATE); INSERT INTO typed VALUES (1, 1, '2020-1-1')")
    for table in ("客户", "订单"):
        mysql(reader, f"CREATE TABLE `{table}` (id INT PRIMARY KEY); INSERT INTO `{table}` VALUES (1)")
    follow(reader, *SETUP)
    command, sinks, log = reader.running[-1]
    wait_until(lambda: "shop.客户 and shop.订单" in log.read_text())
    wait_for_rows(reader, "wide", [(1, None), (2, None), (3, None)])

    mysql(reader, "ALTER TABLE wide MODIFY id BIGINT UNSIGNED; DELETE FROM wide WHERE id = 3")
    for letter in "xy":
        mysql(reader, f"UPDATE wide SET b = REPEAT('{letter}', 10000000) WHERE id = 2")
    mysql(reader, "ALTER TABLE typed MODIFY n DECIMAL(5,2), MODIFY d DATETIME")
    mysql(reader, "UPDATE typed SET n = 1.25, d = '2020-1-1 10:11:12'")
    wait_for_rows(reader, "wide", [(1, None), (2, b"y" * 10_000_000)])
    wait_for_rows(reader, "typed", [(1, 1.25, datetime(2020, 1, 1, 10, 11, 12))])

    mysql(reader, "RENAME TABLE `客户` TO customers, `订单` TO purchases")
    follow(reader, SNAPSHOT, table="customers")
    reader.enter("ottla topic rm mysql.shop.__ --yes")
    wait_for_rows(reader, "customers", [(1,)])

    mysql(reader, "ALTER TABLE typed DROP PRIMARY KEY, ADD k SERIAL PRIMARY KEY FIRST; UPDATE typed SET d = NULL")
    wait_until(lambda: "reports holds the topic mysql.shop.typed" in log.read_text())
    mysql(reader, "ALTER TABLE orders RENAME COLUMN id TO number; UPDATE orders SET total = 5 WHERE number = 1")
    wait_until(lambda: "ottla connect resolve lake -t mysql.shop.orders --to end" in log.read_text())
    wait_until(lambda: "reports holds the topic mysql.shop.orders" in log.read_text())
    reader.enter('psql "$REPORTS_URL" -c "ALTER TABLE orders RENAME COLUMN id TO number"')
    reader.running.pop()
    sinks.terminate()
    sinks.wait()
    print(log.read_text())
    follow(reader, REPLACEMENT, SNAPSHOT)
    reader.enter("ottla consume mysql.shop.orders", '..."number":"AP//////////"...', ["poll"])
    reader.enter('psql "$REPORTS_URL" -c "DROP TABLE typed"')
    reader.enter("ottla connect resolve reports -t mysql.shop.typed --to end --yes")
    follow(reader, REPLACEMENT, SNAPSHOT, table="typed")
    reader.enter(command)
    wait_for_rows(reader, "typed", [(1, 1, 1.25, None)])
    mysql(reader, "INSERT INTO orders VALUES (2, 'Bern', 1)")
    wait_for_rows(reader, "orders", [(1, "Rome", 5), (2, "Bern", 1), (2**64 - 1, None, 12)])
