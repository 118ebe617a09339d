"""Creates the outbox table."""

from typing import Any

from django.db import migrations

from ottla.client.outbox.table import DIALECTS, TABLE, ddl


def create_table(_: Any, editor: Any) -> None:
    """Create the table where the outbox works. With another database, the app still has the direct backend."""
    if editor.connection.vendor in DIALECTS:
        editor.execute(ddl(TABLE, editor.connection.vendor))


class Migration(migrations.Migration):
    """The reverse keeps the table, whose rows may not be relayed yet."""

    initial = True
    operations = (migrations.RunPython(create_table, migrations.RunPython.noop),)
