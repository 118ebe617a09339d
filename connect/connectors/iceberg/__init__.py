"""``iceberg-sink``: topics as Apache Iceberg tables.

====================  ==================================================================================================
``connector``         the class that ``use`` names
``settings``          the settings, and the names of tables
``catalog``           opens a catalog and its warehouse
``locations``         gives a table its own directory, and recognizes a copied catalog
``legacy``            infers what the releases 0.2.0 and 0.3.0 did not store
``time_columns``      the dates and timestamps that ``partition_by`` implies for text
``idle_tables``       finds captured tables whose columns have changed without a record
``state``             what the sink stores in a table: its offsets, and the definition of the columns
``migrations``        how that definition follows a captured table
``changes``           converts the records of a topic to rows
``schemas``           the Iceberg schema and partition spec for these rows
``manifests``         reads and writes the lists of a snapshot's files
``position_deletes``  reads and writes delete files
``data_files``        the files that one commit adds and removes
``upserts``           reduces rows to one change for each key, and applies the changes to those files
``copies``            the branch in which a new generation of a captured table is built
``commits``           commits a snapshot, unless another writer was first
``expiry``            expires snapshots by the table's retention
``maintenance``       compacts files, and deletes unused ones
``sink``              writes each record once
``reader``            reads tables, for `ottla sql`
====================  ==================================================================================================

Only ``connector`` and ``settings`` are imported before such a sink starts, since the others need pyiceberg and pyarrow.
"""

from .connector import IcebergSink

__all__ = ["IcebergSink"]
