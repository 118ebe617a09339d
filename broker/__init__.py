"""The broker: replication, consumer groups, the HTTP and Kafka listeners, and the node that combines them."""

import ottla.common  # noqa: F401 - it chooses between the compiled and the interpreted form of this package
