"""Creates the outbox table."""

from typing import Any

from django.db import migrations

from ottla.client.outbox.table import DIALECTS, TABLE, ddl


def create_table(_: Any, editor: Any) -> None:
    """Create the table in PostgreSQL or SQLite. Other databases get none, and can only send tasks directly."""
    if editor.connection.vendor in DIALECTS:
        editor.execute(ddl(TABLE, editor.connection.vendor))


class Migration(migrations.Migration):
    """Creates the outbox table. Reversing it keeps the table, whose rows may not be relayed yet."""

    initial = True
    operations = (migrations.RunPython(create_table, migrations.RunPython.noop),)
