"""``format = "parquet"`` of ``files-sink`` and ``objects-sink``.

=============  =========================================================================================================
``options``    the settings, and the names of files
``folder``     the interface to where the files are, and its implementation for a directory
``evolution``  how columns follow the types of records
``layouts``    the columns of a topic, and the schema objects that store them
``footer``     encodes a file, and reads its range of offsets
``sink``       writes each record once
=============  =========================================================================================================

The last four import pyarrow, so they are imported only when such a sink starts.
"""
