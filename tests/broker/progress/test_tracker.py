"""The status, rates and warnings that follow from a series of measurements, and their sums and wording."""

import pytest

from ottla.broker.peers.coordinator_messages import Backlog, JobCounts
from ottla.broker.progress.positions import Owner, Position, Reader
from ottla.broker.progress.tracker import GroupTracker, judged_by_member
from ottla.client.administration.progress_texts import summary, warnings_of
from ottla.protocol.progress import total, totals_by_group

START_S, HOUR_S, DAY_S = 1_800_000_000, 3_600, 86_400
ANN = Owner("m1", "ann", "10.0.0.7")


class Story:
    """A group in the partitions of one topic. Each partition is a list of its records' times, in seconds."""

    def __init__(self, *partitions, kind="group", owner=ANN, subscribes=True):
        self.logs = [[START_S + at for at in times] for times in partitions]
        self.kind, self.owner, self.subscribes = kind, owner, subscribes
        self.now_s, self.commits, self.starts, self.silent = START_S, {}, {}, set()
        self.retention_s = self.open_from = self.jobs = None
        self.more, self.judge = {}, judged_by_member
        self.tracker = GroupTracker()

    def commit(self, partition, offset, ago_s=0):
        self.commits[partition] = offset, 1000 * (self.now_s - ago_s)

    def write(self, partition, count, ago_s=0):
        self.logs[partition] += [self.now_s - ago_s] * count

    def _backlog(self, query):
        log, start = self.logs[query.partition], self.starts.get(query.partition, 0)
        first = max(start, query.offset)
        if first >= len(log):
            return Backlog(start, len(log), len(log))
        is_blocked = self.open_from is not None and first >= self.open_from
        retention_ms = self.retention_s and 1000 * self.retention_s
        return Backlog(
            start, len(log), first, 1000 * log[first], is_blocked, 1000 * log[first], retention_ms, jobs=self.jobs
        )

    def after(self, seconds):
        self.now_s += seconds
        positions = [
            Position("t", n, "id", *self.commits.get(n, (None, None)), self.owner) for n in range(len(self.logs))
        ]
        reader = Reader("g", self.kind, int(self.owner is not None), self.subscribes, positions, **self.more)
        queries = [self.tracker.query(reader, each, reads_again=False) for each in positions]
        backlogs = [None if each.partition in self.silent else self._backlog(each) for each in queries]
        measured = list(self.tracker.measure(reader, backlogs, self.now_s, 1000 * self.now_s))
        self.partitions = self.judge(reader, measured, 1000 * self.now_s)
        return total(self.partitions)

    def warnings(self):
        return warnings_of(total(self.partitions), 1000 * self.now_s)


def test_a_stuck_partition_is_named_with_its_beginning_although_the_same_offset_is_committed_again():
    story = Story([-3 * DAY_S] * 10, [-3 * DAY_S] * 10)
    story.commit(0, 10)
    story.commit(1, 4)
    assert story.after(0).status == "behind"
    for _ in range(7):
        story.commit(1, 4)
        found = story.after(10)
    assert summary(found) == "3 days behind, stuck on partition 1"
    assert (found.since_ms, found.progress_ms, found.client, found.host) == (1000 * START_S, 1000 * START_S, *ANN[1:])
    story.commit(1, 10)
    assert summary(story.after(10)) == "caught up"


def test_a_new_coordinator_knows_the_beginning_from_the_last_commit():
    story = Story([-DAY_S] * 10)
    story.commit(0, 4, ago_s=HOUR_S)
    found = story.after(0)
    assert (found.status, found.since_ms) == ("stuck", 1000 * (START_S - HOUR_S))


@pytest.mark.parametrize("age_s", [0, DAY_S])
def test_an_idle_group_is_not_stuck_when_a_record_arrives(age_s):
    story = Story([-DAY_S])
    story.commit(0, 1, ago_s=DAY_S)
    story.after(0)
    story.write(0, 1, age_s)
    assert story.after(10).status == "behind"


def test_a_partition_that_waits_for_its_turn_in_a_backlog_is_not_stuck():
    story = Story([-DAY_S] * 1000, [-DAY_S] * 1000)
    story.commit(1, 1, ago_s=HOUR_S)
    for offset in range(10, 200, 10):
        story.commit(0, offset)
        found = story.after(10)
        assert found.status == "behind"
    assert (found.read_per_s, found.written_per_s) == (1.0, 0.0)
    assert found.time_to_catch_up_s() == found.lag == 1809
    assert summary(found) == "24 hours behind, catches up in about 30 minutes"


def test_a_group_that_is_slower_than_its_producers_does_not_catch_up():
    story = Story([-HOUR_S] * 100)
    for offset in range(1, 4):
        story.commit(0, offset)
        story.write(0, 20)
        found = story.after(10)
    assert (found.time_to_catch_up_s(), summary(found)) == (None, "60 minutes behind, and not catching up")


def test_a_sink_that_commits_every_ten_minutes_is_stuck_only_in_its_first_interval():
    story, statuses = Story([]), []
    story.commit(0, 0)
    for step in range(180):
        story.write(0, 1)
        if step % 60 == 59:
            story.commit(0, len(story.logs[0]))
        statuses.append(story.after(10).status)
    assert "stuck" in statuses[:60]
    assert "stuck" not in statuses[60:]


def test_an_open_transaction_is_told_from_a_stuck_consumer():
    story = Story([-HOUR_S] * 3)
    story.commit(0, 1, ago_s=HOUR_S)
    story.open_from = 1
    assert summary(story.after(0)) == "60 minutes behind, waiting for an open transaction in partition 0"


def test_a_member_that_may_have_begun_at_the_end_raises_no_alarm_until_a_new_record_stays_unread():
    story = Story([-7 * DAY_S] * 5)
    story.retention_s = 7 * DAY_S + 60
    story.after(0)
    story.starts[0] = 2
    found = story.after(HOUR_S)
    assert (found.status, found.lag, found.behind_s, story.warnings()) == ("uncommitted", 3, 0, [])
    story.write(0, 1)
    assert story.after(10).status == "behind"
    assert story.after(70).status == "stuck"


def test_a_warning_comes_before_retention_and_the_loss_is_counted_after_it():
    story = Story([-5 * DAY_S] * 10, [-5 * DAY_S] * 10, owner=None)
    story.retention_s = 7 * DAY_S
    story.commit(0, 4)
    assert (summary(story.after(0)), story.warnings()) == ("5 days behind, no consumer and no progress", [])
    story.after(DAY_S + HOUR_S)
    assert story.warnings() == ["Retention deletes unread records in 23 hours."]
    story.starts = {0: 10, 1: 10}
    for _ in range(2):
        found = story.after(DAY_S)
        assert (found.lag, found.expired, story.warnings()) == (0, 16, ["16 records were deleted unread."])
        assert summary(found).startswith("its backlog of 16 records has expired")
    story.commit(0, 10)
    story.commit(1, 10)
    found = story.after(10)
    assert (found.status, found.read_per_s, story.warnings()) == ("caught-up", 0, ["16 records were deleted unread."])
    assert story.after(HOUR_S).expired == 0


def test_neither_a_reset_nor_a_deletion_counts_as_reading():
    story = Story([-DAY_S] * 100, owner=None)
    story.commit(0, 1)
    story.after(0)
    story.starts[0] = 20
    assert story.after(10).read_per_s == 0
    story.commit(0, 90)
    assert story.after(10).read_per_s == 0


def test_a_consumer_that_assigns_itself_is_not_stopped_while_it_commits():
    story = Story([-HOUR_S] * 100, owner=None, subscribes=False)
    for offset in (1, 2):
        story.commit(0, offset)
        found = story.after(10)
    assert found.status == "behind"
    assert story.after(70).status == "stopped"


def test_a_sum_with_an_unknown_part_says_so():
    story = Story([-DAY_S] * 3, [-3 * DAY_S] * 5, owner=None)
    story.silent = {1}
    found = story.after(0)
    assert (found.lag, found.known_lag, found.read_per_s) == (3, None, None)
    assert summary(found).startswith("at least 24 hours behind")
    story.commit(0, 3)
    assert summary(story.after(10)) == "unknown"
    assert story.warnings() == ["The lag in 1 partition is unknown, because a node does not respond."]


def test_a_sum_of_sums_equals_the_sum_of_the_partitions():
    story = Story(*([-n * HOUR_S] * n for n in range(1, 8)))
    story.judge = lambda reader, partitions, now_ms: partitions  # as if each partition had a member of its own
    for number in range(7):
        story.commit(number, number % 2, ago_s=100 + number * 100)
    story.silent = {2}
    whole = story.after(0)
    assert totals_by_group([total(story.partitions[:3]), total(story.partitions[3:])]) == [whole]
    assert summary(whole) == "at least 7 hours behind, stuck on partitions 3, 4, 5, 6 and 2 more"


@pytest.mark.parametrize("is_seen", [True, False])
def test_a_crash_loop_is_stuck_since_its_beginning_also_between_its_restarts(is_seen):
    story = Story([0] * 5, [0] * 5, owner=None)
    story.commit(1, 2)
    for step in range(12):
        story.write(0, 1)
        story.commit(0, len(story.logs[0]) - 1)
        story.owner = ANN if is_seen and step % 2 else None
        story.more = {"left_ms": 1000 * story.now_s}
        found = story.after(15)
        assert step < 4 or (found.status, found.named, found.since_ms) == ("stuck", (("t", 1),), 1000 * START_S)
    story.owner = None
    assert story.after(HOUR_S).status == "stopped"


def test_a_consumer_that_stops_in_a_backlog_is_not_in_a_crash_loop():
    story = Story([-DAY_S] * 100, [-DAY_S] * 100)
    story.commit(1, 1)
    for offset in range(1, 20):
        story.commit(0, offset)
        story.after(10)
    story.owner, story.more = None, {"left_ms": 1000 * story.now_s}
    assert {story.after(30).status for _ in range(30)} == {"stopped"}


@pytest.mark.parametrize("first_s", [10, 100])
def test_a_backlog_in_another_partition_hides_a_stuck_one_only_for_a_while_and_never_again(first_s):
    story = Story([-DAY_S] * 1000, [-DAY_S] * 1000)
    story.commit(0, 0)
    story.commit(1, 1)
    story.after(0)
    statuses = [story.after(first_s).status]
    for offset in range(1, 120):
        story.commit(0, offset)
        statuses.append(story.after(10).status)
    assert statuses == sorted(statuses)
    assert (statuses[0], statuses[-1]) == ("behind" if first_s < 60 else "stuck", "stuck")


def test_a_topic_that_no_member_reads_is_named_also_during_a_restart_and_keeps_its_warnings():
    story = Story([-7 * DAY_S] * 5)
    story.commit(0, 1, ago_s=7 * DAY_S)
    story.retention_s, story.more = 7 * DAY_S + HOUR_S, {"unsubscribed": frozenset("t")}
    assert summary(story.after(0)) == "7 days behind, no member subscribes to t"
    for _ in range(3):
        story.owner, story.more = None, {"left_ms": 1000 * story.now_s}
        found = story.after(30)
        assert (found.status, found.risk) == ("unsubscribed", "time")


def test_a_consumer_that_was_killed_once_is_stopped_although_its_session_outlived_it():
    story = Story([0] * 5)
    story.commit(0, 1)
    story.after(45)
    story.owner, story.more = None, {"left_ms": 1000 * story.now_s}
    assert {story.after(10).status for _ in range(20)} == {"stopped"}


def test_a_new_coordinator_takes_one_deleted_offset_for_a_commit_marker():
    story = Story([0] * 5)
    story.commit(0, 4)
    story.starts[0] = 5
    assert [(story.after(100).status, story.warnings()) for _ in range(2)] == [("caught-up", [])] * 2


def test_a_warning_comes_before_the_offsets_of_a_group_with_lag_expire():
    story = Story([0], owner=None)
    story.commit(0, 1)
    story.more = {"offsets_expire_ms": {"t": 1000 * (START_S + 7 * DAY_S)}}
    assert not story.after(6 * DAY_S + HOUR_S).risk, "it is caught up"
    story.write(0, 5)
    assert story.after(0).risk == "offsets"
    assert story.warnings()[0].startswith("Its offsets expire in 23 hours.")


def test_an_offset_beyond_the_end_is_not_caught_up():
    story = Story([0] * 10)
    story.commit(0, 500)
    assert summary(story.after(0)).startswith("its offset is beyond the end of partition 0")


def test_a_long_job_is_not_stuck_for_an_hour_and_dead_jobs_are_reported():
    story = Story([0] * 3, kind="queue", subscribes=False)
    story.commit(0, 0)
    story.jobs = JobCounts(unfinished=3, expired=0, trimmed=0, held=1, dead=7)
    story.after(0)
    assert (story.after(1_000).status, story.after(HOUR_S).status) == ("behind", "stuck")
    story.commit(0, 2)
    story.jobs = story.jobs._replace(unfinished=1, dead=9)
    found = story.after(10)
    assert (found.status, found.given_up) == ("behind", 2)
    assert story.warnings() == [], "only dead letters that still wait, and dropped jobs, are a warning"


def test_a_consumer_that_hangs_is_stuck_on_the_record_that_has_waited_longest_and_nowhere_else():
    story = Story([], [], [], [0])
    for number in range(4):
        story.commit(number, 0)
    story.after(5)
    for number in range(3):
        story.write(number, 2)
    found = story.after(75)
    assert [(it.status, it.waits_for_member) for it in story.partitions] == [("behind", True)] * 3 + [("stuck", False)]
    assert summary(found) == "80 s behind, a consumer is stuck, probably on partition 3"
    assert summary(story.partitions[0]) == "75 s behind, waiting for a consumer that is stuck on another partition"


def test_a_consumer_that_advances_elsewhere_is_stuck_on_each_partition_that_does_not():
    story = Story([0], [0], [])
    for number in range(3):
        story.commit(number, 0)
    story.after(70)
    story.write(2, 1)
    story.commit(2, 1)
    assert summary(story.after(5)) == "75 s behind, stuck on partitions 0, 1"


def test_a_consumer_that_returns_after_days_is_not_stuck_before_its_first_commit():
    story = Story([-3 * DAY_S] * 5, owner=None)
    story.commit(0, 1, ago_s=2 * DAY_S)
    assert story.after(0).status == "stopped"
    story.owner = ANN
    assert [story.after(40).status for _ in range(3)] == ["behind", "behind", "stuck"]
