"""The connector ``iceberg-sink``, which imports its libraries only when it starts."""

from ...connector import Sink
from .settings import IcebergSettings


class IcebergSink(IcebergSettings):
    """Writes each topic into an Apache Iceberg table, exactly once. It needs the extra ``iceberg``.

    A captured table follows the updates, deletions and migrations of its source. Other topics are appended, or upserted
    by ``keys``.
    """

    def implementation(self) -> Sink:
        from .sink import IcebergWriter

        return IcebergWriter(self)
