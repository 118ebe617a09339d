"""Builds a connector's chain of transforms from settings in Kafka Connect's format.

``transforms=a,b`` lists them. Settings such as ``transforms.a.type=org.apache.kafka.connect.transforms.Filter``
configure ``a``. With ``transforms.a.predicate=p``, ``a`` applies only to records for which the predicate ``p`` is true.
"""

from collections.abc import Callable, Mapping, Sequence

from ottla.client import ConfigError

from ..tasks.record_lists import RecordLists, map_runs
from ..tasks.transforms import BatchTransform, Step
from . import transforms
from .transforms import KeyOrValue, TransformOptions, java_pattern, only_where

Predicate = Callable[[RecordLists], list[bool]]

FIELD_TRANSFORMS: dict[str, Callable[[KeyOrValue, TransformOptions], Step]] = {
    "Cast": transforms.cast,
    "ExtractField": transforms.extract_field,
    "Flatten": transforms.flatten,
    "HeaderFrom": transforms.header_from,
    "HoistField": transforms.hoist_field,
    "InsertField": transforms.insert_field,
    "MaskField": transforms.mask_field,
    "ReplaceField": transforms.replace_field,
    "TimestampConverter": transforms.timestamp_converter,
}
"""The transforms that apply to the key or the value. A setting names one with the suffix ``$Key`` or ``$Value``."""
RECORD_TRANSFORMS: dict[str, Callable[[TransformOptions], Step]] = {
    "DropHeaders": transforms.drop_headers,
    "Filter": transforms.filter_out,
    "InsertHeader": transforms.insert_header,
    "RegexRouter": transforms.regex_router,
    "SetSchemaMetadata$Key": transforms.set_schema_metadata,
    "SetSchemaMetadata$Value": transforms.set_schema_metadata,
    "TimestampRouter": transforms.timestamp_router,
    "ValueToKey": transforms.value_to_key,
}
MOVING = ("ExtractField", "Flatten", "HeaderFrom", "HoistField", "ValueToKey")
"""The transforms after which a field has another name or place, as it has after a rename."""
MASKED = {"MaskField$Value": ("fields",), "ReplaceField$Value": ("exclude", "blacklist")}
"""The settings that name the fields of the value which a transform masks or drops."""


def _topic_name_matches(options: TransformOptions) -> Predicate:
    pattern = java_pattern(options, "pattern")
    return lambda records: map_runs(lambda topic: pattern.fullmatch(topic) is not None, records.topics)


def _has_header_key(options: TransformOptions) -> Predicate:
    name = options.text("name")
    return lambda records: map_runs(lambda headers: name in dict(headers), records.headers)


PREDICATES: dict[str, Callable[[TransformOptions], Predicate]] = {
    "TopicNameMatches": _topic_name_matches,
    "HasHeaderKey": _has_header_key,
    "RecordIsTombstone": lambda _: lambda records: [value is None for value in records.values],
}


def chosen_transforms(names: Sequence[str], settings: Mapping[str, str]) -> list[BatchTransform]:
    """Build the transforms with these aliases from the settings ``transforms.ALIAS.*``. Raises ConfigError."""
    return [_transform(name, settings) for name in names]


def _transform(name: str, settings: Mapping[str, str]) -> BatchTransform:
    options = _options(f"transforms.{name}", settings)
    kind = options.text("type").rpartition(".")[2]
    base, _, part = kind.partition("$")
    if kind in RECORD_TRANSFORMS:
        step = RECORD_TRANSFORMS[kind](options)
    elif base in FIELD_TRANSFORMS and part in ("Key", "Value"):
        step = FIELD_TRANSFORMS[base](KeyOrValue(part.lower()), options)
    else:
        known = [*RECORD_TRANSFORMS, *(f"{each}$Value" for each in FIELD_TRANSFORMS)]
        raise ConfigError(f"there is no transform {kind}.", hint=f"There are {', '.join(sorted(known))}.")
    predicate, negates = options.text("predicate", ""), options.flag("negate")
    options.check_all_used()
    if predicate:
        step = _only(step, _predicate(predicate, settings), negates)
    always_renames = kind == "ReplaceField$Value" and not predicate
    makes_floats = base == "Cast" and "float" in options.text("spec")
    renames = transforms.renamed_fields(options) if base == "ReplaceField" else {}
    drops = base == "ReplaceField" and any(
        options.text(it, "") for it in ("exclude", "blacklist", "include", "whitelist")
    )
    hides = drops or base in ("MaskField", "ExtractField", "DropHeaders")
    # The transforms before a mask may change what its predicate finds.
    is_in_place = not (base in MOVING or renames or (hides and predicate))
    masks = options.names(*MASKED.get(kind, ())).required if not predicate else []
    return BatchTransform(
        step,
        renames if always_renames else {},
        makes_floats,
        name,
        hides,
        is_in_place,
        hides_in_key=hides and part == "Key",
        masked_fields=masks,
        adds_fields=base == "InsertField" or base in MOVING or bool(renames),
    )


def _predicate(name: str, settings: Mapping[str, str]) -> Predicate:
    options = _options(f"predicates.{name}", settings)
    kind = options.text("type").rpartition(".")[2]
    if kind not in PREDICATES:
        raise ConfigError(f"there is no predicate {kind}.", hint=f"There are {', '.join(PREDICATES)}.")
    predicate = PREDICATES[kind](options)
    options.check_all_used()
    return predicate


def _only(step: Step, predicate: Predicate, negates: bool) -> Step:
    return lambda records: only_where([holds != negates for holds in predicate(records)], step, records)


def _options(prefix: str, settings: Mapping[str, str]) -> TransformOptions:
    given = {key.removeprefix(f"{prefix}."): value for key, value in settings.items() if key.startswith(f"{prefix}.")}
    return TransformOptions(prefix, given)
