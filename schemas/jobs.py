"""A registry's operations on schemas, as messages that another process can execute: see subprocess_runner.py."""

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from .compatibility import CompatibilityResult, compare
from .formats import format_of
from .model import Break, Direction, InvalidSchema, SchemaText, StoredSchema, check_deadline


class RegisteredSchema(NamedTuple):
    """A schema's text with its kind: "AVRO", "JSON" or "PROTOBUF"."""

    kind: str
    text: SchemaText


class Normalize(msgspec.Struct, tag=True, frozen=True):
    """A job that validates a schema, and returns its stored form. See ``formats.Format.stored``.

    With ``is_legacy``, return the normal form that release 0.1.0 has stored for an Avro schema.
    """

    schema: RegisteredSchema
    normalize: bool = False
    strict: bool = True
    is_legacy: bool = False


class Compare(msgspec.Struct, tag=True, frozen=True):
    """A job that checks whether ``new`` is compatible with ``versions``, which are oldest first. See ``compare``.

    With ``overlaps``, it returns only what ``model.Direction`` describes under that name.
    """

    level: str
    lenient: bool
    new: RegisteredSchema
    versions: tuple[tuple[int, RegisteredSchema], ...]
    overlaps: bool = False


class Render(msgspec.Struct, tag=True, frozen=True):
    """A job that returns a schema's text in another form. See ``formats.Format.formatted``."""

    schema: RegisteredSchema
    form: str


class FindEquivalent(msgspec.Struct, tag=True, frozen=True):
    """A job that finds the newest of ``versions`` that is equivalent to ``schema``. Returns its number, or None.

    The texts may differ: an Avro schema may inline its references, and with ``normalize``, normal forms are compared.
    """

    schema: RegisteredSchema
    normalize: bool
    versions: tuple[tuple[int, RegisteredSchema], ...]


SchemaJob = Normalize | Compare | Render | FindEquivalent
JobResult = StoredSchema | list[CompatibilityResult] | str | int | None


def store(job: Normalize) -> StoredSchema:
    """Validate the job's schema, and return the form in which a registry stores it. Raises InvalidSchema."""
    form = format_of(job.schema.kind)
    found = form.stored(job.schema.text, normalize=job.normalize, strict=job.strict, is_legacy=job.is_legacy)
    try:
        found.schema.encode()
    except UnicodeEncodeError as error:
        raise InvalidSchema("it has half of a character that needs two \\u escapes") from error
    return found


def _breaks(reader: RegisteredSchema, writer: RegisteredSchema, direction: Direction) -> list[Break]:
    check_deadline()
    if reader.kind != writer.kind:
        return [Break("The schema", direction.changed(reader.kind, writer.kind), "Use another subject for it.")]
    return format_of(reader.kind).breaks(reader.text, writer.text, direction)


def may_overlap(schema: RegisteredSchema) -> bool:
    """Return whether a Compare job with ``overlaps`` can find anything in this new schema."""
    texts = schema.text.schema, *(other.schema for other in schema.text.others)
    return schema.kind == "JSON" and any('"oneOf"' in text for text in texts)


def _overlaps(reader: RegisteredSchema, writer: RegisteredSchema, direction: Direction) -> list[Break]:
    is_wanted = direction.reads_old and reader.kind == writer.kind == "JSON"
    return _breaks(reader, writer, direction._replace(overlaps=True)) if is_wanted else []


def find_equivalent(job: FindEquivalent) -> int | None:
    """Return the number of the newest version that is equivalent to the job's schema, or None."""
    kind, text = job.schema
    sought = {text.schema}
    if job.normalize and kind == "AVRO":  # it may have the normal form of level 2
        sought.add(format_of(kind).stored(text, normalize=True, strict=False).schema)
    for number, known in reversed(job.versions):
        if known.kind == kind and not sought.isdisjoint(_other_texts(known, text, job.normalize)):
            return number
        check_deadline()
    return None


def _other_texts(known: RegisteredSchema, sought: SchemaText, normalize: bool) -> Iterator[str]:
    form = format_of(known.kind)
    try:
        if normalize:
            yield form.stored(known.text, normalize=True, strict=False).schema
        if known.text.others and not sought.others:
            yield form.formatted(known.text, "resolved")
    except InvalidSchema:
        return  # an old schema that nothing can equal


def run_job(job: SchemaJob) -> JobResult:
    """Execute any job in this process. Raises InvalidSchema."""
    try:
        match job:
            case Normalize():
                return store(job)
            case Compare():
                return list(
                    compare(job.level, job.new, job.versions, _overlaps if job.overlaps else _breaks, job.lenient)
                )
            case Render():
                return format_of(job.schema.kind).formatted(job.schema.text, job.form)
            case FindEquivalent():
                return find_equivalent(job)
    except RecursionError as error:
        raise InvalidSchema("the schema is nested too deeply") from error
