"""Creates the table of orders."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """The first migration."""

    initial = True
    operations = (
        migrations.CreateModel(
            name="Order",
            fields=[
                ("number", models.IntegerField(primary_key=True, serialize=False)),
                ("item", models.TextField()),
                ("has_receipt", models.BooleanField(default=False)),
            ],
        ),
    )
