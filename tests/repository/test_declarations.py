"""Each .pxd file declares exactly the fields of its classes.

An extension class has no ``__dict__``. Cython accepts an assignment to an undeclared attribute, which then raises
AttributeError, but only in the compiled form and only when that line runs.
"""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]
CLASS = re.compile(r"(?m)^cdef class (\w+)(?:\((?:\w+\.)*(\w+)\))?:.*\n((?:(?: .*)?\n)*)")
FIELDS = re.compile(r"(?m)^    cdef ([^(\n]+)$")


def declared_classes(declarations: str) -> Iterator[tuple[str, str, set[str]]]:
    """Yield the name, the base and the fields of each extension class."""
    for name, base, body in CLASS.findall(re.sub(r"#.*|\[.*\]|\\\n", "", declarations)):
        yield name, base, {field.split()[-1] for line in FIELDS.findall(body) for field in line.split(",")}


def assigned_attributes(definition: ast.ClassDef) -> set[str]:
    """Return the attributes that a class annotates or assigns on ``self``, without its properties."""
    stored = (node for node in ast.walk(definition) if isinstance(node, ast.Attribute) and type(node.ctx) is ast.Store)
    names = {node.attr for node in stored if ast.unparse(node.value) == "self"}
    names |= {node.target.id for node in definition.body if isinstance(node, ast.AnnAssign) and node.value is None}
    return names - {node.name for node in definition.body if isinstance(node, ast.FunctionDef)}


def mismatches(modules: list[tuple[str, str]]) -> Iterator[str]:
    """Compare pairs of a source and its declarations."""
    bases, declared, assigned = {}, {}, {}
    for source, declarations in modules:
        definitions = {node.name: node for node in ast.parse(source).body if isinstance(node, ast.ClassDef)}
        for name, base, fields in declared_classes(declarations):
            assert name not in bases, f"two extension classes are called {name}"
            bases[name], declared[name], assigned[name] = base, fields, assigned_attributes(definitions[name])

    def with_bases(name: str) -> list[str]:
        return [name, *with_bases(bases[name])] if name in bases else []

    for name in bases:
        available = {field for owner in with_bases(name) for field in declared[owner]}
        used = {field for user in bases if name in with_bases(user) for field in assigned[user]}
        if "__dict__" not in available:
            yield from (f"{name}.{field} is not declared" for field in sorted(assigned[name] - available))
        unused = declared[name] - used - {"__dict__", "__weakref__"}
        yield from (f"{name}.{field} is never assigned" for field in sorted(unused))


def test_the_declarations_match_the_sources() -> None:
    files = [file for marker in ROOT.glob("*/py.typed") for file in marker.parent.rglob("*.pxd")]
    pairs = [(source.read_text(), file.read_text()) for file in files if (source := file.with_suffix(".py")).exists()]
    assert pairs
    assert list(mismatches(pairs)) == []


def test_missing_and_unused_fields_are_found() -> None:
    base = "class Base: ...", "cdef class Base:\n    cdef public long long inherited, unused  # a comment (of it)\n"
    source = "class Log(Base):\n    def roll(self): self.inherited, self.own, self.missing, other.foreign = range(4)"
    log = source, "cdef class Log(Base):\n    cdef bint roll(self)\n\n    cdef list own\n"
    assert list(mismatches([base, log])) == ["Base.unused is never assigned", "Log.missing is not declared"]
