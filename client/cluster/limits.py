"""Limits that several SDK options share."""

GROUP_MAX = 255
"""The most characters in a group's name."""
OFFSET_MAX = 2**63 - 1
SECONDS_MAX = (2**31 - 1) // 1000
"""The longest duration that fits into a request: 24 days, since requests have milliseconds in 32 bits."""
