"""The header that delays a job, and the limit that a topic's retention puts on the delay."""

DELIVER_AT = "ottla-deliver-at"
"""A header of a record: the time (ms since 1970, in decimal digits) before which no worker gets it as a job."""
DELAY_SHARE_MAX = 0.99
"""A delay that equals the retention is a little shorter by the time its job arrives."""


def delay_error(delay_ms: int, retention_ms: int) -> str | None:
    """Return an error message if a job could be deleted before it is due, or else None. -1 is no retention."""
    if retention_ms < 0 or delay_ms <= 0 or delay_ms < retention_ms * DELAY_SHARE_MAX:
        return None
    return (
        f"the delay of {delay_ms} ms outlasts retention.ms={retention_ms}, so the job could be deleted before it runs; "
        "raise the topic's retention.ms, or replace it by retention.groups"
    )
