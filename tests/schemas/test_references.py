"""Schemas that refer to others."""

import json

import pytest

from .memory_registry import MemoryRegistry

MONEY = {"type": "record", "name": "Money", "namespace": "shop", "fields": [{"name": "cents", "type": "long"}]}
ORDER = {"type": "record", "name": "Order", "namespace": "shop", "fields": [{"name": "price", "type": "Money"}]}
TO_MONEY = {"name": "shop.Money", "subject": "money", "version": 1}


@pytest.fixture
def registry() -> MemoryRegistry:
    made = MemoryRegistry()
    made.add("money", MONEY)
    made.add("orders-value", ORDER, references=[TO_MONEY])
    return made


def test_a_version_that_others_use_stays(registry: MemoryRegistry) -> None:
    assert registry.ask("GET", "/subjects/money/versions/1/referencedby") == [2]
    assert registry.ask("GET", "/subjects/orders-value/versions/1")["references"] == [TO_MONEY]
    for path in ("/subjects/money", "/subjects/money/versions/1"):
        assert registry.ask("DELETE", path) == 42206
    assert "version 1 of orders-value" in registry.message
    assert registry.ask("DELETE", "/subjects/orders-value") == [1]
    assert registry.ask("GET", "/subjects/money/versions/1/referencedby") == []
    assert registry.ask("DELETE", "/subjects/money") == [1]


@pytest.mark.parametrize("path", ["/subjects/money", "/subjects/money/versions/1"])
def test_a_version_is_not_deleted_for_good_while_a_soft_deleted_one_uses_it(
    registry: MemoryRegistry, path: str
) -> None:
    registry.ask("DELETE", "/subjects/orders-value")
    registry.ask("DELETE", path)
    assert registry.ask("DELETE", f"{path}?permanent=true") == 42206
    assert "the soft-deleted version 1 of orders-value" in registry.message
    assert "cents" in registry.ask("GET", "/schemas/ids/2?format=resolved")["schema"]
    assert registry.ask("DELETE", "/subjects/orders-value?permanent=true") == [1]
    assert registry.ask("DELETE", f"{path}?permanent=true") in ([1], 1)


def test_versions_that_use_each_other_are_deleted_for_good_together(registry: MemoryRegistry) -> None:
    registry.ask("PUT", "/config/money", {"compatibility": "NONE"})
    registry.add("money", ORDER, references=[TO_MONEY])
    for path in ("orders-value", "orders-value?permanent=true", "money/versions/2", "money"):
        registry.ask("DELETE", f"/subjects/{path}")
    assert registry.ask("DELETE", "/subjects/money/versions/1?permanent=true") == 42206
    assert registry.ask("DELETE", "/subjects/money?permanent=true") == [1, 2]


def test_the_text_can_have_what_it_refers_to(registry: MemoryRegistry) -> None:
    inside = {"type": "record", "name": "Money", "fields": MONEY["fields"]}
    whole = json.dumps(ORDER | {"fields": [{"name": "price", "type": inside}]}, separators=(",", ":"))
    path = "/subjects/orders-value/versions/latest"
    assert registry.ask("GET", f"{path}?format=resolved")["schema"] == whole
    assert registry.ask("GET", f"{path}/schema?format=resolved") == whole
    assert registry.ask("GET", "/schemas/ids/2?format=resolved")["schema"] == whole
    assert registry.ask("GET", path)["schema"] == json.dumps(ORDER, separators=(",", ":"))
    # A client that has replaced the references by their text finds the schema again, and registers nothing new.
    assert registry.ask("POST", "/subjects/orders-value", {"schema": whole})["id"] == 2
    assert registry.add("orders-value", whole) == 2
    assert registry.ask("GET", "/subjects/orders-value/versions") == [1]


def test_a_reference_without_a_context_stays_in_that_of_its_schema(registry: MemoryRegistry) -> None:
    other = MONEY | {"fields": [{"name": "euros", "type": "double"}]}
    registry.add(":.staging:money", other)
    registry.add(":.staging:orders-value", ORDER, references=[TO_MONEY])
    found = registry.ask("GET", "/contexts/.staging/subjects/orders-value/versions/1?format=resolved")
    assert "euros" in found["schema"]
    assert registry.ask("DELETE", "/subjects/:.staging:money") == 42206
    to_default = [TO_MONEY | {"subject": ":.:money"}]
    assert registry.add(":.staging:b-value", ORDER, references=to_default) == 5
    assert "cents" in registry.ask("GET", "/subjects/:.staging:b-value/versions/1/schema?format=resolved")


def test_a_reference_must_exist(registry: MemoryRegistry) -> None:
    for missing in ({"subject": "none"}, {"version": 2}):
        assert registry.add("x", ORDER, references=[TO_MONEY | missing]) == 42201
        assert "the reference 'shop.Money'" in registry.message
    assert registry.add("x", ORDER, references=[TO_MONEY | {"version": -1}]) == 2


def test_a_changed_reference_is_compared(registry: MemoryRegistry) -> None:
    registry.ask("PUT", "/config/money", {"compatibility": "NONE"})
    registry.add("money", MONEY | {"fields": [{"name": "cents", "type": "string"}]})
    assert registry.add("orders-value", ORDER, references=[TO_MONEY | {"version": 2}]) == 409
    assert "Money.cents was long and is string now" in registry.message


def test_long_chains_of_references_are_read(registry: MemoryRegistry) -> None:
    link = {"type": "record", "name": "L0", "fields": []}
    registry.add("l0", link)
    for number in range(1, 60):
        references = [{"name": f"L{number - 1}", "subject": f"l{number - 1}", "version": 1}]
        fields = [{"name": "next", "type": f"L{number - 1}"}]
        registry.add(f"l{number}", link | {"name": f"L{number}", "fields": fields}, references=references)
    assert '"L0"' in registry.ask("GET", "/subjects/l59/versions/1?format=resolved")["schema"]
