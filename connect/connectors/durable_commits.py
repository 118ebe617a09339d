"""The statements that make a database session sync its commits, whatever the database's own default is.

A connector records its progress after a commit, so a commit that a power cut takes back could lose records.
"""

SQLITE_SYNC = (
    # With a rollback journal, deleting the journal is the commit. Only EXTRA syncs the directory afterwards.
    "PRAGMA synchronous = EXTRA",
    "PRAGMA fullfsync = ON",  # on macOS, a commit is durable only with it
)


def postgres_sync(*, is_local: bool) -> str:
    """Return the statement for a session, or with ``is_local`` for the current transaction."""
    condition = "current_setting('synchronous_commit') = 'off'"
    return f"SELECT set_config('synchronous_commit', 'on', {is_local}) WHERE {condition}"
