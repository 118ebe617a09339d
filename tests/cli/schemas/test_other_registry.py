"""Copying from another registry, here a small server with Confluent's answers."""

import base64

import pytest
from aiohttp import web

from ottla.cli.schemas.copy import read
from ottla.client.administration.schemas import SchemaRefused

ANSWERS = {
    "/subjects?deleted=true": ["a/b", "gone"],
    "/subjects/a%2Fb/versions?deleted=true": [1, 3],
    "/subjects/a%2Fb/versions": [3],
    "/subjects/a%2Fb/versions/1?deleted=true": {"subject": "a/b", "version": 1, "id": 7, "schema": '"int"'},
    "/subjects/a%2Fb/versions/3?deleted=true": {"subject": "a/b", "version": 3, "id": 9, "schema": '"long"'},
    "/subjects/gone/versions?deleted=true": [1],
    "/subjects/gone/versions/1?deleted=true": {"subject": "gone", "version": 1, "id": 7, "schema": '"int"'},
    "/config": {"compatibilityLevel": "FULL"},
}


async def test_a_registry_with_a_login_is_read() -> None:
    login = f"Basic {base64.b64encode(b'ada:secret').decode()}"

    async def handle(request: web.Request) -> web.Response:
        if request.headers.get("Authorization") != login:
            return web.json_response({"error_code": 401, "message": "Unauthorized"}, status=401)
        found = ANSWERS.get(request.raw_path)
        missing = {"error_code": 40401, "message": "not found"}
        return web.json_response(missing if found is None else found, status=404 if found is None else 200)

    app = web.Application()
    app.router.add_get("/{path:.*}", handle)
    runner = web.AppRunner(app)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        host, port = runner.addresses[0][:2]
        found = await read(f"http://ada:secret@{host}:{port}/")
        assert [(each["subject"], each["version"], each["id"]) for each in found.versions] == [
            ("a/b", 1, 7),
            ("a/b", 3, 9),
            ("gone", 1, 7),
        ]
        assert found.deleted == {("a/b", 1), ("gone", 1)}
        assert found.settings == {"": {"compatibilityLevel": "FULL"}}
        with pytest.raises(SchemaRefused, match="answered 401") as refused:
            await read(f"http://ada:wrong@{host}:{port}")
        assert "wrong" not in str(refused.value)
    finally:
        await runner.cleanup()
