"""What nodes and Streams both know of the internal topics of an application."""

REPARTITION_SUFFIX, CHANGELOG_SUFFIX, REGISTRY_SUFFIX = "-repartition", "-changelog", "-roster"
REGISTRY_MESSAGE_BYTES = 16 << 20
"""The ``max.message.bytes`` of a worker registry."""
WATERMARK_HEADER = "ottla.streams.time"
"""The first header of a watermark record in a repartition topic. Even an idle application writes them each second."""
POSITIONS_PREFIX = "ottla.streams 1 "
"""The beginning of an offset's metadata that has the positions of an application's stores."""
POSITIONS_CHARS_MAX = 4_096
"""Coordinators accept positions of this length even if ``offset.metadata.max.bytes`` is lower."""
