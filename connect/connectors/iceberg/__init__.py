"""``iceberg-sink``: topics as Apache Iceberg tables.

===============  =======================================================================================================
``connector``    the class that ``use`` names
``settings``     the settings, and the names of tables
``catalog``      opens a catalog and its warehouse
``time_columns`` the dates and timestamps that ``partition_by`` implies for text
``state``        what the sink stores in a table: its offsets, and the definition of the columns
``migrations``   how that definition follows a captured table
``changes``      converts the records of a topic to rows
``schemas``      the Iceberg schema and partition spec for these rows
``data_files``   reads and writes data files
``upserts``      reduces rows to one change for each key, and applies the changes to data files
``commits``      commits a snapshot, unless another writer was first
``maintenance``  merges small files, expires snapshots, and deletes unused files
``sink``         writes each record once
``reader``       reads tables, for `ottla sql`
===============  =======================================================================================================

Only the first two are imported before such a sink starts, since the others need pyiceberg and pyarrow.
"""

from .connector import IcebergSink

__all__ = ["IcebergSink"]
