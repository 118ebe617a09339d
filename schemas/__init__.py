"""Schemas of records: checks their texts, and compares versions. It knows nothing of the other packages.

``avro`` has one module for each step: schema.py reads a text, text.py writes the stored form, and compare.py finds what
would break readers. compatibility.py applies that to a history of versions.
"""
