"""Writes the references of the Python API and of the metrics from the source: ``python -m tools.reference_pages``."""

import ast
import inspect
import re
import textwrap
from enum import Enum
from importlib import import_module
from pathlib import Path

ROOT = Path(__file__).parents[1]
NOTE = "This page is generated from the source by `python -m tools.reference_pages`."

# --- the Python API ---------------------------------------------------------------------------------------------------

MODULES = {
    "ottla.client": ("Table",),
    "ottla.client.testing": ("cluster", "LocalCluster", "attempt", "job", "record", "Outcome"),
    "ottla.client.tracing": ("trace_headers", "trace_context"),
    "ottla.client.instrumentation": ("instrument", "processing"),
    "ottla.client.rebalancing": (),
    "ottla.streams": (),
    "ottla.streams.testing": ("World",),
    "ottla.connect": (),
    "ottla.connect.testing": ("check_source", "check_sink"),
}
"""The public modules, with the names that their ``__all__`` lacks."""
RETURNED = {"ottla.streams": ("ottla.streams.dsl.stream", ("GroupedTable", "Results", "Windowed"))}
"""By public module, the classes that its methods return but that it does not export, and the module that has them."""
INTERNAL = {
    "Aggregate": "initial add merge result packed unpacked bound of choose largest",
    "App": "is_transactional written_topics",
    "Avro Json Protobuf": "bound",
    "Batch RecordColumns": "of by_partition",
    "Consumer": "decode_elsewhere take_records stretches_to_end handed_over",
    "ConsumerOptions GroupOptions ProducerOptions": "chosen_assignors acks_number limits",
    "GroupConsumer": "decode_elsewhere take_part",
    "Job": "failed",
    "Producer Transaction": "encoded send_encoded encoded_columns send_encoded_columns",
    "Queue": "settle entered interrupted",
    "Store": (
        "fold framed unframed raw_keys stored remove committed prefetch load changes changed_bytes commit roll_back "
        "encoded move put_raw discard_raw time_index unwritten_keys has_log rewind end_log"
    ),
    "Table": "converter chunks rows_of log_warnings",
}
"""By class, the methods that other modules of Ottla call. The page leaves them out."""
EXAMPLE = "\nExample:\n\n"
"""In a docstring, the rest is indented code, which test_docstring_examples.py runs."""
API_HEAD = f"""# Python API

{NOTE} The guides to [the SDK](../guides/python.md),
[tables](../guides/tables.md), [Streams](../guides/streams.md) and [Connect](../guides/connect.md) have examples.

`ottla.client.sync` has the names of `ottla.client`. Its methods wait instead of being awaited, and it has
`with` and `for` in place of `async with` and `async for`. In the examples, `ottla` is `ottla.client`, `client` is a
connected `Client`, and `app` is an `App`.
"""


def public_names(module):
    """Return the names of a module that the reference describes."""
    return sorted({*getattr(import_module(module), "__all__", ()), *MODULES[module]}, key=str.lower)


def _definition(thing):
    return ast.parse(textwrap.dedent(inspect.getsource(thing))).body[0]


def _text(doc):
    """Convert a docstring to Markdown."""
    text, heading, code = (doc or "").replace("``", "`").partition(EXAMPLE)
    text = "".join(part if n % 2 else part.replace("<", "&lt;") for n, part in enumerate(re.split("(`[^`]*`)", text)))
    return text + heading + code


def _signature(function, name):
    node = _definition(inspect.unwrap(function))
    for arguments in (node.args.posonlyargs, node.args.args):
        arguments[:] = [each for each in arguments if each.arg not in ("self", "cls")]
    returns = f" -> {ast.unparse(node.returns)}" if node.returns and function.__name__ != "__init__" else ""
    is_awaited = inspect.iscoroutinefunction(function)
    return f"{'await ' * is_awaited}{name}({ast.unparse(node.args)}){returns}".replace("'", '"')


def _internal_names(kind):
    classes = {each.__name__ for each in kind.__mro__}
    return {name for owners, names in INTERNAL.items() if classes & {*owners.split()} for name in names.split()}


def _members(kind):
    """Yield the fields, properties and methods of a class, with those of its bases in Ottla."""
    seen, internal = set(), _internal_names(kind)
    for base in (each for each in kind.__mro__ if each.__module__.startswith("ottla.")):
        if base is not kind and base.__name__ == "OttlaError":  # each error's section says that it extends this class
            continue
        for node in _definition(base).body:
            name = getattr(node, "name", None) or getattr(getattr(node, "target", None), "id", "_")
            if name.startswith("_") or name in seen:
                continue
            seen.add(name)
            member = inspect.getattr_static(base, name, None)
            if isinstance(node, ast.AnnAssign):
                if not issubclass(kind, Exception) and name not in internal:
                    yield f"- `{ast.unparse(node)}`".replace("'", '"')
            elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and name not in internal:
                function = getattr(member, "__func__", member)
                head = _signature(function, name) if inspect.isfunction(function) else name
                doc = _text(inspect.getdoc(getattr(kind, name)))
                yield f"\n#### {kind.__name__}.{name}\n\n`{head}`\n\n{doc}\n"


def _has_public_constructor(kind):
    """Return whether programs create the objects of a class themselves, with a constructor that its source has."""
    is_written = any(getattr(node, "name", "") == "__init__" for node in _definition(kind).body)
    is_public = kind.__name__ in ("App", "Avro", "Json", "Protobuf", "Retry", "Reject", "Bad", "Batch", "Secret")
    return is_written and (is_public or kind.__module__.endswith(".aggregates"))


def _entry(name, thing):
    lines = [f"\n### {name}\n"]
    if inspect.isfunction(thing):
        lines.append(f"`{_signature(thing, name)}`\n")
    if not inspect.isfunction(thing) and not inspect.isclass(thing):
        return [*lines, f"An alias of `{re.sub(r'ottla[.a-z_]*[.]|collections.abc.', '', str(thing))}`."]
    if not thing.__module__.startswith("ottla."):
        return [*lines, "A type alias."]
    if inspect.isclass(thing) and _has_public_constructor(thing):
        lines.append(f"`{_signature(thing.__init__, name)}`\n")
    lines.append(_text(ast.get_docstring(_definition(inspect.unwrap(thing)))) + "\n")
    if inspect.isclass(thing) and issubclass(thing, Enum):
        lines.append(", ".join(f"`{each.name}`" for each in thing))
    elif inspect.isclass(thing):
        if issubclass(thing, Exception) and "code" in vars(thing):
            lines.append(f"It extends `{thing.__base__.__name__}`. Its default [code](errors.md) is `{thing.code}`.\n")
        elif issubclass(thing, Exception):
            lines.append(f"It extends `{thing.__base__.__name__}`.\n")
        lines += _members(thing)
    return lines


def api_page():
    """Return the text of python-api.md."""
    lines = [API_HEAD]
    for module in MODULES:
        lines.append(f"\n## {module}")
        for name in public_names(module):
            lines += _entry(name, getattr(import_module(module), name))
        home, names = RETURNED.get(module, ("", ()))
        for name in names:
            heading, *rest = _entry(name, getattr(import_module(home), name))
            lines += [heading, f"Methods return this class, which `{module}` does not export.\n", *rest]
    return re.sub(r"\n{3,}", "\n\n", "\n".join(lines)).rstrip() + "\n"


# --- metrics ----------------------------------------------------------------------------------------------------------

METRICS_HEAD = f"""# Metrics

{NOTE} All metrics are in the text format of
Prometheus. [Alerts](../guides/alerts.md) has rules for them. Nodes also have the standard `process_*` metrics.
Some gauges are counts since the start of the process.
"""
KINDS = {"Counter": "counter", "CounterMetricFamily": "counter", "HistogramMetricFamily": "histogram"}


def _is_text(node):
    return isinstance(node, ast.Constant) and isinstance(node.value, str)


def _declared(path):
    """Yield the name, type and description of each metric that a module declares with its name and its description."""
    source = path.read_text()
    for node in ast.walk(ast.parse(source)) if re.search(r'"(ottla|kafka)_', source) else ():
        parts = node.args if isinstance(node, ast.Call) else node.elts if isinstance(node, ast.Tuple) else []
        if len(parts) < 2 or not all(map(_is_text, parts[:2])) or " " not in parts[1].value:
            continue
        name, kind = parts[0].value, KINDS.get(getattr(getattr(node, "func", None), "id", ""), "gauge")
        if re.fullmatch(r"(ottla|kafka)_[a-z0-9_]+", name):
            yield name, kind, parts[1].value
        elif path.name == "node_metrics.py" and isinstance(node, ast.Tuple) and len(parts) == 5:
            yield f"ottla_balance_{name}", kind, parts[1].value


def _of_packages(*packages):
    return [each for package in packages for path in sorted((ROOT / package).rglob("*.py")) for each in _declared(path)]


def metric_sections():
    """Return the metrics by the heading of their section."""
    from ottla.broker.metrics.kafka_names import FAMILIES
    from ottla.broker.progress.metrics import FAMILIES as OF_GROUPS
    from ottla.connect.metrics import COUNTERS, GAUGES

    remote = "ottla_remote_KIND_requests", "gauge", "Requests to the remote store: read, create, list or delete"
    groups = [(name, "gauge", text) for name, text in OF_GROUPS.items()]
    tasks = [
        (f"ottla_connect_{name}", "counter" if name in COUNTERS else "gauge", text)
        for name, text in (COUNTERS | GAUGES).items()
    ]
    return {
        "A node: /metrics": [*_of_packages("broker", "log", "raft"), *groups, remote],
        "A node, under Kafka's names: /metrics/kafka": [(name, *rest) for name, rest in FAMILIES.items()],
        "Connect: /metrics": [*_of_packages("connect"), *tasks],
        "A streams worker: /metrics": _of_packages("streams"),
    }


def metrics_page():
    """Return the text of metrics.md."""
    lines = [METRICS_HEAD]
    for title, metrics in metric_sections().items():
        rows = {
            f"{name.removesuffix('_total')}_total" if kind == "counter" and "Kafka" not in title else name: (kind, text)
            for name, kind, text in metrics
        }
        lines += [f"## {title}\n", "| metric | type | description |", "|---|---|---|"]
        lines += [f"| `{name}` | {kind} | {text} |" for name, (kind, text) in sorted(rows.items())]
        lines.append("")
    return "\n".join(lines)


PAGES = {ROOT / "docs/reference/python-api.md": api_page, ROOT / "docs/reference/metrics.md": metrics_page}

if __name__ == "__main__":
    for path, page in PAGES.items():
        path.write_text(page())
