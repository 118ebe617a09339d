"""Schemas of records: validates their texts, and checks the compatibility of versions. It imports only ``common``.

Each format has a package whose module ``schema`` implements formats.Format. compatibility.py applies a compatibility
level to a history of versions, and jobs.py has the operations of a registry.
"""
