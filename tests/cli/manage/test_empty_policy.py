"""`KEY=` resets a setting, but the empty cleanup.policy keeps all records. The command names the difference."""

from ottla.broker.http.setting_losses import Loss
from ottla.cli.manage import configs


def test_a_reset_of_the_cleanup_policy_is_explained(monkeypatch, capsys):
    monkeypatch.setattr(configs, "with_client", lambda servers, work: Loss([], []))
    for value, is_explained in (None, True), (" ", False), ("compact", False):
        configs.change_topic_configs("", "t", {"cleanup.policy": value}, dry_run=False)
        assert ("may delete old records" in capsys.readouterr().err) == is_explained
