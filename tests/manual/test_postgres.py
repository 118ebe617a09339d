"""The guides that need PostgreSQL, and the example about Iceberg, run with a real server."""

import pytest

from ottla.client.testing import cluster
from tests.connect.postgres_server import binaries, postgres

from .pages import COMMAND, ROOT, Reader, blocks_of

pytestmark = pytest.mark.real_system


@pytest.fixture
def reader(tmp_path):
    (directory := tmp_path / "home").mkdir()
    reader = Reader(directory)
    with postgres() as url, cluster(1) as servers:
        path = f"{reader.environment['PATH']}:{binaries()}"
        reader.environment |= {"SHOP_URL": url, "OTTLA_SERVERS": ",".join(servers), "PATH": path}
        yield reader
        for _, process, log in reader.running:
            process.kill()
            process.wait()
            print(log.read_text())


@pytest.mark.parametrize("page", ["databases", "debezium", "lake"])
def test_a_reader_can_follow_the_guide(reader, page):
    for block in blocks_of(ROOT / f"docs/guides/{page}.md"):
        if name := block.options.get("save"):
            (reader.directory / name).write_text(block.text)
        for command, shown in COMMAND.findall(block.text):
            reader.enter(f"exec {command}", shown, block.options)


def test_the_example_follows_a_deletion_and_a_migration(reader):
    last = "[{'id': 2, 'name': 'coffee', 'price': Decimal('5.20')}]"
    reader.enter(f'python "{ROOT}/examples/postgres_lake.py" "$SHOP_URL"', last)
