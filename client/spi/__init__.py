"""The service provider interface: the SDK internals that Streams and Connect may use besides the public API.

The layer check refuses their imports of other SDK internals, except ``version`` and the shared table formats
of ``capture``. So an internal change to the SDK concerns them only if it changes a name that is listed here.
Applications must not use these names, which may change with any release.
"""
