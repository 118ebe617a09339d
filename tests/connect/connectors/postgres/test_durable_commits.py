"""Sinks wait for the sync of their commits, although the server's default says otherwise."""

from contextlib import closing

import pytest

from ottla.connect.connectors.postgres import PostgresSink
from ottla.connect.settings import configured

from .sessions import session

pytestmark = pytest.mark.slow
SETTINGS = pytest.mark.parametrize(("default", "expected"), [("off", "on"), ("remote_apply", "remote_apply")])


@pytest.fixture
async def _default(url, default):
    async with session(url) as database:
        await database.execute(f"ALTER ROLE CURRENT_USER SET synchronous_commit = {default}")
        yield
        await database.execute("ALTER ROLE CURRENT_USER RESET synchronous_commit")


@SETTINGS
@pytest.mark.usefixtures("_default", "database")
async def test_the_sink(url, expected):
    sink = configured(PostgresSink, {"url": url, "table": "t", "create": "true"})
    await sink.open()
    try:
        async with sink._writer.database.transaction():
            assert await sink._writer.database.query("SHOW synchronous_commit") == [(expected,)]
    finally:
        await sink.close()


@SETTINGS
@pytest.mark.usefixtures("_default", "database")
async def test_the_catalog_of_iceberg(url, expected, tmp_path):
    pytest.importorskip("pyiceberg")
    from ottla.connect.connectors.iceberg.catalog import CatalogAccess, open_catalog

    access = CatalogAccess(warehouse=str(tmp_path), catalog=url)
    with closing(open_catalog(access, create=True)) as catalog, catalog.engine.connect() as connection:
        assert connection.exec_driver_sql("SHOW synchronous_commit").scalar() == expected
