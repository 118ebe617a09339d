"""Requests, responses, error codes and frames that the SDK, the brokers and the HTTP and Kafka interfaces share."""

import ottla.common  # noqa: F401 - it chooses between the compiled and the interpreted form of this package
