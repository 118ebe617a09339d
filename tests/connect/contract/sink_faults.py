"""The known faults of sinks (docs/reference/not-yet.md). The judge accepts none of them.

test_contract.py plays the history of each, and expects its failure. So that the search can find other faults, a sink
leaves a *random* history at the step that could cause a known one. The other sinks go on.
"""

from collections.abc import Callable
from typing import NamedTuple

from .destinations import IDENTITY, SINKS, STORED
from .histories import SINK_EVENTS, directed
from .sink_rules import FORKS

WITH_IDS = {kind for kind, row in SINKS.items() if row.strategy == IDENTITY}


class SinkFault(NamedTuple):
    reason: str
    kind: str
    history: str
    failure: str
    # The sinks that leave a random history, and when: by all its steps, and by those since the sink has caught up.
    kinds: set[str]
    is_possible: Callable[[list[str], list[str]], object]
    is_nightly: bool = False


SINK_FAULTS = {
    "renamed_after_growth": SinkFault(
        "A renamed sink writes what is left of a grown topic again, and sets rows back.",
        "sqlite",
        "send send run grow update run trim_written rename run",
        r"\d+ missing: ",
        {kind for kind, row in SINKS.items() if row.upserts},
        lambda steps, recent: "rename" in recent and "grow" in steps and {"trim", "trim_written"} & {*steps},
    ),
    "switched_after_restore": SinkFault(
        "After a restore and a switch, a sink sends records again under new ids. Seed 742727682 has found this.",
        "by_id",
        "send run send backup run restore_cluster switch send run",
        r"\d+ repeated: ",
        WITH_IDS,
        lambda steps, recent: steps[-1] == "switch" and {"restore_topic", "restore_cluster"} & {*recent},
    ),
    "restored_twice": SinkFault(
        "After two restores, a sink sends records again under new ids.",
        "by_id",
        "send run send backup run restore_cluster backup restore_cluster send run",
        r"\d+ repeated: ",
        WITH_IDS,
        lambda steps, recent: steps[-1] in FORKS - {"fail_back"} and FORKS & {*steps[:-1]},
    ),
    "failed_back_twice": SinkFault(
        "After two failbacks, a sink sends records again under new ids.",
        "by_id",
        directed(SINK_EVENTS, "failback+failback"),
        r"\d+ repeated: ",
        WITH_IDS,
        lambda steps, recent: steps[-1] == "promote" and "fail_back" in steps,
        is_nightly=True,
    ),
    "expired_between_switches": SinkFault(
        "A sink whose commit has expired stops after several switches, although nothing was lost.",
        "by_checkpoint",
        "send run expire switch switch switch send run",
        "it stops without a cause: .* from another copy",
        {kind for kind, row in SINKS.items() if row.strategy == STORED},
        lambda steps, recent: "expire" in recent and recent.count("switch") > 1,
    ),
}
