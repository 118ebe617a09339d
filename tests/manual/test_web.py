"""The guides to FastAPI and Django work from an empty folder, with a real PostgreSQL server."""

import pytest

from ottla.client.testing import cluster
from tests.connect.postgres_server import server
from tests.helpers.ports import free_ports

from .pages import COMMAND, ROOT, Reader, blocks_of

pytestmark = pytest.mark.real_system


@pytest.fixture
def reader(tmp_path):
    (directory := tmp_path / "home").mkdir()
    reader = Reader(directory)
    with server() as database, cluster(1) as servers:
        reader.environment |= {
            "PGHOST": "127.0.0.1",
            "PGPORT": str(database.port),
            "PGUSER": "tester",
            "OTTLA_SERVERS": ",".join(servers),
            "PATH": f"{reader.environment['PATH']}:{database.programs}",
        }
        reader.environment.pop("DJANGO_SETTINGS_MODULE", None)
        yield reader
        for _, process, _ in reader.running:
            process.terminate()  # after SIGKILL, gunicorn would leave its worker behind
        for _, process, log in reader.running:
            process.wait()
            print(log.read_text())


@pytest.mark.parametrize("page", ["web-services", "django"])
def test_a_reader_can_follow_the_guide(reader, page):
    (port,) = free_ports(1)
    reader.environment |= {"UVICORN_PORT": str(port), "GUNICORN_CMD_ARGS": f"--bind 127.0.0.1:{port}"}
    for block in blocks_of(ROOT / f"docs/guides/{page}.md"):
        if "tested" not in block.options:
            continue
        if name := block.options.get("save") or block.options.get("append"):
            (path := reader.directory / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_text((path.read_text() if "append" in block.options else "") + block.text)
        for command, shown in COMMAND.findall(block.text.replace(":8000", f":{port}")):
            reader.enter(f"exec {command}", shown, block.options)
    assert reader.running
