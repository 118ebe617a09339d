"""Topics as Arrow tables, for data frames, ``ottla sql`` and the Parquet sinks.

The decoder, from ``values`` to ``json_records``, also serves all sinks. The other modules import pyarrow, which nodes
must not load. So import those late, after ``require_arrow``.

=================  =====================================================================================================
``values``         the Python values that records are decoded to, and their JSON text
``field_types``    the types of fields: inference and merging
``parsing``        parses text by a type
``formats``        decodes a record by its format: JSON, JSON Schema, Avro, Protobuf, Kafka Connect's, or a database row
``json_records``   converts records to JSON for sinks and transforms, with their types in headers
``arrow_types``    the Arrow types of field types
``cells``          fits values into the cells of a column
``number_header``  writes the header that declares decimals and floats in JSON
``layout``         the columns of a table, and their inference from records
``conversion``     turns the records of a partition into an Arrow record batch
``scan``           offset ranges of a topic, and reading them
``latest``         the newest record of each key
``table``          ``Table``, which puts these together
``frames``         reads data frames as values, for the other direction
``row_codecs``     turns rows into what a producer's codec takes, and checks that it changes nothing
``sending``        ``send_table``: sends a frame in chunks, with its keys and timestamps
=================  =====================================================================================================
"""

from importlib.util import find_spec

from ottla.common.extras import missing_extra


def require_arrow() -> None:
    """Raise ConfigError with the command that installs pyarrow, if it is missing."""
    if find_spec("pyarrow") is None:
        raise missing_extra("pyarrow", "tables")
