"""The service provider interface: what Streams and Connect may use of the SDK besides its public API.

The layer check refuses their other imports, except those of ``version`` and of the formats that they share with tables:
``table_headers``, ``number_types`` and ``captured_tables``. So a change to the SDK concerns them only if it changes a
name that is listed here. Programs must not use these names, which may change with any release.
"""
