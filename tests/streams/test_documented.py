"""Every public name of ``ottla.streams``, and every method that a program may call, is in its manual."""

import inspect
import re
from pathlib import Path

import ottla.streams as streams
from ottla.streams.dsl.aggregates import Aggregate
from ottla.streams.dsl.stream import Results, Windowed
from ottla.streams.testing import World

DOCS = Path(__file__).parents[2] / "docs"
PAGES = ("guides/streams", "guides/windows", "guides/joins", "reference/streams")
OF_THE_ENGINE = {
    "App": {"written_topics"},
    "Store": {"changed_bytes", "changes", "commit", "committed", "fold", "framed", "load", "prefetch"}
    | {"move", "raw_keys", "remove", "roll_back", "stored", "unframed"}
    | {"encoded", "put_raw", "discard_raw", "time_index", "unwritten_keys", "has_log", "rewind", "end_log"},
}
"""Methods that only steps and workers call. The same holds for all methods of aggregates."""


def methods(kind: type) -> set[str]:
    own = (vars(base) for base in kind.__mro__ if base.__module__.startswith("ottla.streams"))
    found = {name for some in own for name, each in some.items() if inspect.isfunction(each) or type(each) is property}
    return {name for name in found if not name.startswith("_")} - OF_THE_ENGINE.get(kind.__name__, set())


def test_every_public_name_and_method_is_documented() -> None:
    manual = "".join((DOCS / f"{page}.md").read_text() for page in PAGES)
    manual += (DOCS / "reference/python-api.md").read_text().split("\n### World\n")[1].split("\n## ")[0]
    code = " ".join(re.findall(r"```.*?```|`[^`]+`", manual, re.DOTALL))
    words = set(re.findall(r"\w+", code))
    exported = [each for name in streams.__all__ if inspect.isclass(each := getattr(streams, name))]
    kinds = [kind for kind in (*exported, Windowed, Results, World) if not issubclass(kind, Aggregate)]
    names = [*streams.__all__, *(f"{kind.__name__}.{name}" for kind in kinds for name in sorted(methods(kind)))]
    assert {"App", "Stream.map", "Results.final", "World.crash"} <= set(names)
    assert [name for name in names if name.rpartition(".")[2] not in words] == []
