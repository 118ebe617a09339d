"""Any number of delayed jobs holds back no due one, and each is delivered once and on time, also by new leaders."""

import random

import pytest

from ottla.broker.share import delay_buckets, in_flight_state, key_turns

from .keyed_partition import RETRY, Partition


@pytest.fixture(autouse=True)
def small_buckets(monkeypatch):
    monkeypatch.setattr(in_flight_state, "BUCKETS_FROM", 2)
    monkeypatch.setattr(delay_buckets, "BUCKET_JOBS_MAX", 10)
    monkeypatch.setattr(delay_buckets, "LOADED_MS", 20)


@pytest.mark.parametrize("ordered", [False, True])
def test_the_state_grows_with_the_buckets_and_not_with_the_jobs(ordered):
    partition = Partition([(None, 5_000), None, (b"k", 0)] * 200, ordered=ordered)
    assert partition.work_off() == list(range(2, 600, 3))
    assert (len(partition.stored.jobs), partition.stored.finished) == (22, 400)
    assert sum(len(bucket.times) for bucket in partition.jobs.buckets.all) <= 10
    partition.fail_over()
    assert partition.work_off() == []
    assert [partition.jobs.count_waiting(0, 600, now_ms) for now_ms in (4_999, 5_000)] == [0, 198]
    partition.wait(4_000)
    assert sorted(partition.work_off()) == list(range(0, 600, 3))
    assert (len(partition.stored.jobs), partition.stored.start) == (0, 600)


def test_due_jobs_wait_while_too_many_wait_for_a_retry(monkeypatch):
    monkeypatch.setattr(key_turns, "ASIDE_MAX", 60)
    partition = Partition([(None, 5_000)] * 200)
    partition.work_off()
    partition.wait(4_000)
    while taken := partition.take(1):
        partition.settle(*taken, RETRY, delay_ms=1)
    assert partition.jobs.delayed < 40
    partition.wait(1)
    assert sorted(partition.work_off()) == list(range(200))


def test_a_clock_that_is_set_back_repeats_no_finished_job():
    partition = Partition([(None, 5_000)] * 3 + [(None, 900)])
    assert partition.work_off() == [3]
    partition.now_ms = 700
    partition.log.append((None, 800))
    assert partition.work_off() == []
    partition.fail_over()
    partition.wait(300)
    assert partition.work_off() == [4]


def test_retention_reports_exactly_the_delayed_jobs_that_it_deletes():
    partition = Partition([(None, 5_000), (None, 0)] * 40)
    partition.work_off()
    partition.log_start = 31
    assert (partition.work_off(), partition.jobs.trimmed, partition.jobs.start) == ([], 16, 32)


@pytest.mark.parametrize("seed", [0])
def test_random_histories(seed, monkeypatch):
    monkeypatch.setattr(key_turns, "KEY_READY_MAX", 3)
    for number in range(25):
        check_history(random.Random(f"{seed}-{number}"))


def check_history(rng):
    partition, held, done, latest_ms = Partition(ordered=rng.random() < 0.3), set(), set(), 1_000
    log = partition.log

    def unfinished():
        return [offset for offset in range(partition.log_start, len(log)) if log[offset] and offset not in done]

    def is_free(offset):
        key, others = log[offset][0], (each for each in unfinished() if each < offset or each in held)
        return not (partition.limits.ordered and key and any(log[each][0] == key for each in others))

    for _ in range(300):
        match rng.choices(range(9), [8, 14, 10, 5, 2, 3, 0.5, 0.3, 0.3])[0]:
            case 0:
                for _ in range(rng.randrange(6)):
                    due_ms = rng.choice([0, partition.now_ms + rng.randrange(-10, 80)])
                    log.append((rng.choice([None, None, b"a", b"b"]), due_ms) if rng.random() < 0.9 else None)
            case 1:
                waiting = set(unfinished()) - held
                if taken := partition.take(1, steps=1):
                    assert taken[0] in waiting
                    assert log[taken[0]][1] <= latest_ms
                    assert is_free(*taken)
                    held.update(taken)
                else:
                    assert not [each for each in waiting if log[each][1] <= partition.now_ms and is_free(each)]
            case 2 if held:
                partition.settle(offset := rng.choice(sorted(held)))
                held.remove(offset)
                done.add(offset)
            case 3:
                partition.wait(rng.randrange(-8, 16))
                latest_ms = max(latest_ms, partition.now_ms)
            case 4:
                partition.fail_over()
            case 5:
                partition.step()
            case 6:
                partition.change(ordered=not partition.limits.ordered)
            case 7:
                partition.log_start = rng.randint(partition.log_start, len(log))
            case 8:  # an unclean election
                del log[rng.randint(partition.log_start, len(log)) :]
                held, done = held & set(range(len(log))), done & set(range(len(log)))
                partition.fail_over(cut=len(log))
                partition.write()
    for offset in held:
        partition.settle(offset)
    partition.wait(latest_ms + 100 - partition.now_ms)
    assert sorted(partition.work_off()) == sorted(set(unfinished()) - held)
    assert (partition.stored.start, len(partition.stored.jobs)) == (len(log), 0)
