"""Writes records to a table sink through Kafka's transformations."""

from ottla.connect.kafka_transforms.chain import chosen_transforms
from ottla.connect.tasks.calls import call
from ottla.connect.tasks.sink.transformed import SinkTransforms
from ottla.connect.tasks.transforms import chain

FOLLOWS = {"create": True, "add_columns": True}


def kafka(kind, **options):
    settings = {f"transforms.a.{name}": value for name, value in (options | {"type": kind}).items()}
    return chosen_transforms(["a"], settings)


async def write(copy, functions, *records, **settings):
    sink = await copy.open(**FOLLOWS | settings)
    try:
        made = SinkTransforms(sink.sink, chain(functions)).apply(copy.batch(*records))
        await call(sink.write, made)
    finally:
        await call(sink.close)
