"""The reference agrees with the program."""

import re
from pathlib import Path

from ottla.broker.config import load_settings
from ottla.broker.settings import Settings, setting_name
from ottla.cli.app import make_app
from ottla.protocol.config_tables import NEWEST_TABLES
from ottla.protocol.group_configs import NEWEST_GROUP_CONFIGS

DOCS = Path(__file__).parents[2] / "docs"

NODE, TOPIC, SHARE_GROUP, RUNNING = (
    f"\n## {name}\n" for name in ("A node", "A topic", "A share group", "A running node")
)


def _rows(section: str = NODE) -> dict[str, list[str]]:
    """Return the tables of a section: for each setting, the cells behind it."""
    text = (DOCS / "reference/configuration.md").read_text().split(section, 1)[1].split("\n## ", 1)[0]
    lines = re.findall(r"^\| `([a-z0-9.]+)` \| (.*) \|$", text, re.MULTILINE)
    assert len(dict(lines)) == len(lines)
    return {name: cells.split(" | ") for name, cells in lines}


def _names_for_all_topics() -> dict[str, str]:
    """Map the name that a topic's setting has for all topics to the topic's own."""
    return {cells[1].strip("`"): name for name, cells in _rows(TOPIC).items() if cells[1] != "-"}


def test_every_setting_is_documented_and_no_other() -> None:
    assert set(_rows()) == {setting_name(field) for field in Settings.__struct_fields__}
    assert set(_rows(TOPIC)) == set(NEWEST_TABLES.topic)
    assert set(_rows(RUNNING)) | set(_names_for_all_topics()) == set(NEWEST_TABLES.broker)


def test_topic_settings_have_their_defaults_and_names() -> None:
    shown = {name: cells[0] for name, cells in _rows(TOPIC).items() if name != "min.insync.replicas"}
    rules = {
        name: rule.default or "none" for name, rule in NEWEST_TABLES.topic.items() if name != "min.insync.replicas"
    }
    assert shown == rules
    assert _names_for_all_topics() == NEWEST_TABLES.defaults


def test_settings_of_share_groups_have_their_defaults() -> None:
    """A star marks the defaults that a node's setting replaces."""
    settings = {setting_name(field) for field in Settings.__struct_fields__}
    shown = {name: cells[0] for name, cells in _rows(SHARE_GROUP).items()}
    assert shown == {
        name: f"{rule.default or 'none'}{' *' if f'group.{name}' in settings else ''}"
        for name, rule in NEWEST_GROUP_CONFIGS.items()
        if not name.startswith(("consumer.", "streams."))
    }


def test_defaults_are_the_real_ones() -> None:
    rows, defaults = _rows(), Settings()
    for field in Settings.__struct_fields__:
        value = getattr(defaults, field)
        shown = rows[setting_name(field)][0]
        if value is None:
            assert shown in ("none", "min(3, brokers)", "max(6, 2 per broker)"), field
        else:
            assert shown == (str(value).lower() if isinstance(value, bool) else str(value)), field


def test_the_example_for_containers_gives_out_the_addresses_that_the_text_names() -> None:
    section = (DOCS / "reference/kafka.md").read_text().split("\n### Container networks\n", 1)[1].split("\n## ", 1)[0]
    assert "command: ottla start --advertise n1 --insecure\n" in section
    environment = dict(re.findall(r"^ +(OTTLA_\w+): (.+)$", section, re.MULTILINE))
    settings = load_settings({"advertise": "n1", "insecure": True}, environment=environment)
    assert settings.kafka_address is not None
    assert settings.kafka_external_address is not None
    inside = settings.advertised_kafka(settings.kafka_address[1])
    outside = settings.advertised_external_kafka(settings.kafka_external_address[1])
    assert re.findall(r"`(\w+):(\d+)`", section) == [(host, str(port)) for host, port in (inside, outside)]


def test_every_command_is_documented() -> None:
    text = (DOCS / "reference/cli.md").read_text()
    app = make_app()
    groups = {group.name: group.typer_instance for group in app.registered_groups}
    names = [str(command.name) for command in app.registered_commands]
    names += [f"{group} {command.name}" for group, sub in groups.items() for command in sub.registered_commands]
    # `resume` stands beside `pause` in one row
    missing = [name for name in names if f"ottla {name}" not in text and f"`{name.split()[-1]} 2`" not in text]
    assert missing == []
