"""A history is a sequence of steps, such as ``send run backup send run restore_cluster send run``.

Each step is a method of a story. ``run`` lets the connectors catch up, judges them, and stops them. ``start`` leaves
them running. An event has the steps that prepare it, and after a bar those that the connectors must cope with.
"""

from random import Random

EVENTS = {
    "restart": "| stop",
    "reset": "| reset",
    "other_topic": "| other_topic",
    "grown": "| grow update",
    "killed": "| send kill",
    "killed_twice": "| send kill send kill",
    "killed_at_start": "| send kill_at_start",
    "zombie": "| send pause update replace",
    "zombie_in_write": "| send pause_in_write update replace",
    "topic_restored": "backup send run | restore_topic",
    "cluster_restored": "backup send run | restore_cluster",
    "restored_whole": "send backup run | restore_cluster",
    "restored_from_one_backup": "backup restore_topic send run | restore_topic",
    "rolled_back": "snapshot send run | roll_back",
    "copied_five_times": "| backup restore_cluster switch send switch backup restore_topic switch",
    "cluster_new": "| new_cluster",
    "promoted": "send mirror run | promote",
    "promoted_behind": "mirror send run | promote",
    "failback": "mirror send run | promote send fail_back",
    "failback_whole": "mirror | promote send run fail_back",
    "failback_both": "mirror send run | promote send run fail_back",
    "switched": "| switch",
    "switched_back": "| switch send run switch",
    "switched_twice": "| switch switch",
    "switched_thrice": "| switch send switch switch",
    "failed_over": "send mirror_pair run | fail_over",
    "failed_over_behind": "mirror_pair send run | fail_over",
    "failed_over_and_back": "mirror_pair send run | fail_over send switch",
    "failed_over_long_ago": "mirror_pair send run | fail_over send switch switch",
}
SINK_EVENTS = EVENTS | {
    "poison": "| poison tombstone",
    "recreated": "| recreate",
    "recreated_renamed": "| recreate rename",
    "grown_behind": "| update grow update",
    "overtaken": "| stop send trim",
    "overtaken_expired": "| stop send trim expire",
    "expired": "| expire",
    "added_topic": "| add_topic",
    "renamed": "| trim_written rename",
    "rewound": "| rewind",
    "skipped": "| stop send skip",
    "moved_back": "| stop run move_back run",
    "moved_on": "| stop run send move_on run",
    "outage": "| send run outage",
    "other_destination": "| other_destination",
    "emptied": "| empty",
    "yesterday": "save send run | go_back",
    "second_sink": "| second_sink",
    "cluster_restored_renamed": "backup send run | restore_cluster rename",
    "two_tasks": "| send second_task update start send kill_one",
    "grown_behind_two_tasks": "| update grow update second_task start",
    "transactions": "| abort transact abort",
    "compacted": "| update update compact",
}
SOURCE_EVENTS = EVENTS | {
    "topic_and_cluster_restored": "backup send run | restore_topic backup restore_cluster",
    "topic_deleted": "| delete_topic",
    "other_origin": "| other_origin",
    "origin_replaced": "| replace_origin",
}


def together(events, *names):
    """Return the steps of events that happen with no run in between."""
    parts = [events[name].split("|") for name in names]
    parts.sort(key=lambda each: "mirror" not in each[0])  # a mirror needs the topics as they were
    if sum("mirror" in before for before, _ in parts) > 1:  # and each promotion its own standby
        return "", " ".join(before + after for before, after in parts)
    return " ".join(before for before, _ in parts), " ".join(after for _, after in parts)


def directed(events, *groups):
    """Return the history of these events. ``a+b`` has no run in between, and ``idle:a`` meets a running connector.

    More records follow an event than have preceded it, so that an outdated offset is valid again.
    """
    steps = ["send run"]
    for group in groups:
        mode, _, names = group.rpartition(":")
        before, after = together(events, *names.split("+"))
        steps += (before, "start", after, "start send run") if mode == "idle" else (before, after, "send_many run")
    return " ".join(" ".join(steps).split())


def generated(events, seed, length):
    """Return a history of at least so many events."""
    rng = Random(seed)
    left_out = rng.choice([{"promote", "roll_back"}, {"switch", "fail_over"}])  # a pair accepts neither of the first
    events = {name: steps for name, steps in events.items() if left_out.isdisjoint(steps.split())}
    steps = [rng.choice(["", "", "route"]), rng.choice(["send run", "send run", "send kill run", "send_one run"])]
    while length > 0:
        names = rng.choices(list(events), k=rng.choice([1, 1, 2, 2, 2, 3]))
        before, after = together(events, *names)
        steps += before, rng.choice(["", "", "start", "start send"]), after
        steps += rng.choice(["", "send_one", "send", "update", "send_many", "send_many"]), "run"
        length -= len(names)
    return " ".join(" ".join([*steps, "send run"]).split())
