"""`ottla schema` on a real node, and with files as people save them."""

import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from ottla.cli.main import run
from ottla.cli.schemas import copy
from ottla.client.administration.schemas import ask_registry
from ottla.client.cluster.metadata import Cluster
from ottla.client.testing import cluster
from ottla.mirror import registries
from tests.schemas.registry_requests import ask

ORDER = {"type": "record", "name": "Order", "fields": [{"name": "number", "type": "long"}]}


@pytest.mark.slow
def test_a_schema_is_checked_registered_shown_and_deleted(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    file, other, none = tmp_path / "order.avsc", tmp_path / "new.avsc", tmp_path / "none.avsc"
    file.write_bytes(json.dumps(ORDER, indent=2).replace("\n", "\r\n").encode("utf-8-sig"))
    other.write_text(json.dumps(ORDER | {"fields": [{"name": "price", "type": "double"}]}))
    none.write_text("{")
    with cluster() as running:

        def ottla(*words: object) -> tuple[int, str]:
            code = run(["schema", *map(str, words), "--servers", *running])
            return code, "".join(capfd.readouterr())

        assert ottla("add", "orders-value", file) == (0, "orders-value has this schema as version 1, with the id 1.\n")
        assert ottla("show", "orders-value") == (0, json.dumps(ORDER, separators=(",", ":")) + "\n")
        assert ottla("check", "orders-value", file)[0] == 0
        code, output = ottla("check", "orders", other)
        assert code == 0
        assert "compared with nothing. Did you mean orders-value?" in output
        assert "is compatible" not in output
        code, output = ottla("check", "orders-value", other)
        assert (code, output) == (1, 'Order.price is new and has no default. Give it one: "default": ...\n')
        assert "Order.price is new" in ottla("add", "orders-value", other)[1]
        assert ottla("set", "orders-value", "compatibility=none")[0] == 0
        assert ottla("add", "orders-value", other)[0] == 0
        [row] = json.loads(ottla("ls", "-o", "json")[1])
        assert (row["versions"], row["compatibility"]) == ([1, 2], "NONE")
        assert "is the default now" in ottla("set", "orders-value", "compatibility=default")[1]
        assert json.loads(ottla("ls", "-o", "json")[1])[0]["compatibility"] == "BACKWARD"
        latest = "rm", "orders-value", "-v", "latest", "--yes"
        assert ottla(*latest)[0] == 0
        assert "version 1, or the soft-deleted 2" in ottla(*latest, "--for-good")[1]
        assert ottla(*latest) == (0, "Deleted version 1 of orders-value.\n")
        assert ottla(*latest, "--for-good") == (0, "Deleted version 2 of orders-value permanently.\n")
        assert ottla("rm", "orders-value", "--yes", "--for-good")[0] == 0
        code, output = ottla("show", "orders-value")
        assert (code, "there is no subject 'orders-value'" in output) == (3, True)
        assert "no valid schema: it is no JSON" in ottla("add", "orders-value", none)[1]
        assert "cannot be read" in ottla("add", "orders-value", tmp_path / "missing")[1]


def test_two_files_are_compared_without_a_cluster(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    old, new = tmp_path / "old.avsc", tmp_path / "new.avsc"
    old.write_text(json.dumps(ORDER))
    new.write_text(json.dumps(ORDER).replace("long", "string"))
    assert run(["schema", "check", str(old), str(new)]) == 1
    assert capfd.readouterr().out.startswith("Order.number was long and is string now.")
    assert run(["schema", "check", str(new), str(new)]) == 0


def test_references_are_refused_with_two_files(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "order.avsc"
    file.write_text(json.dumps(ORDER))
    assert run(["schema", "check", str(file), str(file), "--ref", "shop.Money=money-value:1"]) == 2
    assert "--ref needs a subject" in capfd.readouterr().err


def test_the_schema_type_is_detected_from_the_file(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    old, new, avro = tmp_path / "old.json", tmp_path / "new.json", tmp_path / "avro.json"
    old.write_text('{"type": "object", "additionalProperties": false}')
    new.write_text('{"type": "object"}')
    avro.write_text(json.dumps(ORDER))
    assert run(["schema", "check", str(old), str(new)]) == 0
    assert run(["schema", "check", str(new), str(old)]) == 1
    assert "forbids unknown properties now" in capfd.readouterr().out
    assert run(["schema", "check", str(avro), str(avro)]) == 2
    assert "add --type" in capfd.readouterr().err
    assert run(["schema", "check", str(avro), str(avro), "--type", "avro"]) == 0


class Killed(BaseException):
    """Ends a command as kill -9 does, so that nothing is written after it."""


def dying_after(count: int) -> Callable[..., Awaitable[Any]]:
    """Return a function that registers so many versions, and then ends the command."""
    left = count

    async def ask(cluster: Cluster, method: str, *path: str, **more: Any) -> Any:
        nonlocal left
        if method == "POST":
            left -= 1
        if left < 0:
            raise Killed
        return await ask_registry(cluster, method, *path, **more)

    return ask


@pytest.mark.slow
def test_another_registry_is_taken_over(
    tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    money, user = tmp_path / "money.proto", tmp_path / "user.proto"
    money.write_text('syntax = "proto3"; package shop; message Money { int64 cents = 1; }')
    user.write_text('syntax = "proto3"; import "money.proto"; message User { shop.Money debt = 1; }')
    with cluster() as old, cluster() as new:

        def ottla(where: object, *words: object) -> str:
            assert run(["schema", *map(str, words), "--servers", *where]) == 0  # type: ignore[misc]
            return "".join(capfd.readouterr())

        ottla(old, "add", "gone", money)
        ottla(old, "rm", "gone", "--yes", "--for-good")
        ottla(old, "add", "money", money)
        ottla(old, "add", "users-value", user, "--ref", "money.proto=money:1")
        ottla(old, "add", "hidden", money)
        ottla(old, "rm", "hidden", "--yes")
        ottla(old, "set", "users-value", "compatibility=FULL")
        url = f"http://{next(iter(old))}"
        assert "Would copy 3 of 3 versions, and delete 1" in ottla(new, "copy", url, "--dry-run")
        assert ask(new, "GET", "/subjects?deleted=true") == []
        with monkeypatch.context() as patch:
            dying = dying_after(1)
            for module in (copy, registries):
                patch.setattr(module, "ask_registry", dying)
            with pytest.raises(Killed):
                ottla(new, "copy", url)
        assert ask(new, "GET", "/mode") == {"mode": "IMPORT"}
        assert ask(new, "POST", "/subjects/later/versions", {"schema": '"int"'}) == 42205
        output = ottla(new, "copy", url)
        assert ("Copied 2 of 3 versions" in output, "It is in mode READWRITE now" in output) == (True, True)
        for path in (
            "/schemas?deleted=true",
            "/config/users-value",
            "/mode",
            "/subjects",
            "/schemas/ids/2?format=serialized",
        ):
            assert ask(new, "GET", path) == ask(old, "GET", path)
        output = ottla(new, "copy", url)
        assert ("Copied 0 of 3 versions" in output, "READWRITE" in output) == (True, False)
        ottla(new, "set", "mode=IMPORT")  # as if it had been killed at its very end
        assert "It is in mode READWRITE now" in ottla(new, "copy", url)
        user.write_text('syntax = "proto3"; message Later {}')
        assert "with the id 3" in ottla(new, "add", "later", user)
        ottla(old, "add", "own", money)
        for mode, code in (("READWRITE", 1), ("READONLY", 1), ("IMPORT", 0)):
            ottla(new, "set", "own", f"mode={mode}")
            for flags in (["--dry-run"], []):
                assert run(["schema", "copy", url, *flags, "--servers", *new]) == code
                assert (f"in mode {mode}" in "".join(capfd.readouterr())) == bool(code)
