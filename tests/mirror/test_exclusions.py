"""Which exclusions that match nothing are refused."""

import pytest

from ottla.client import ConfigError
from ottla.mirror.settings import MirrorSettings

from .sites import Sites, two_sites

NAMES = ["pay.salaries", "shops"]


@pytest.mark.parametrize("setting", ["exclude", "exclude_groups"])
@pytest.mark.parametrize(
    ("pattern", "refused_if_new"),
    [
        ("pay.salaries", []),
        (".*-test", []),
        ("pay.salary", [True]),
        (r"pay\.salary", [True]),
        ("pay.Salaries", [True, False]),
        ("PAY.*", [True, False]),
        (".*salries.*", [True, False]),
    ],
)
def test_an_exclusion_that_matches_nothing_is_refused_with_the_closest_name(setting, pattern, refused_if_new):
    settings = MirrorSettings(**{setting: pattern})
    for is_new in (True, False):
        if is_new not in refused_if_new:
            settings.check_exclusions(NAMES, NAMES, is_new=is_new)
            continue
        with pytest.raises(ConfigError, match=f"in {setting} matches nothing") as refusal:
            settings.check_exclusions(NAMES, NAMES, is_new=is_new)
        assert "pay.salaries" in refusal.value.hint


def test_only_a_new_mirror_needs_its_excluded_topic():
    async def story(s: Sites) -> None:
        for topic in NAMES:
            await s.a.admin.create_topic(topic, 1)
        assert "closest name is pay.salaries" in str(await s.mirror(exclude="pay.salary").task)
        assert "exclude_groups matches nothing" in str(await s.mirror(exclude_groups="billing").task)
        first = s.mirror(exclude="pay.salaries")
        await s.b.next_cut()
        first.kill()
        await s.a.admin.delete_topic("pay.salaries")
        second = s.mirror(exclude="pay.salaries")
        await s.b.next_cut()
        assert not second.task.done()

    two_sites(story)
