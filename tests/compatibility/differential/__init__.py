"""Sends the same seeded requests to Ottla and to Apache Kafka, and compares the responses.

``scenarios`` generates the requests, ``pair`` sends and compares them, and ``batches`` encodes and decodes record
batches without any of Ottla's code. ``known`` lists the differences that are intended, each with its sentence in
docs/internals/kafka.md or docs/reference/kafka.md. Any other difference fails the test.
"""
