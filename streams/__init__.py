"""Process the records of topics with ordinary Python functions.

An application describes what happens to records; any number of workers run it. See docs/guides/streams.md.
"""

from ottla.client import Retry

from .app import App
from .dsl.aggregates import Collect, Count, Distinct, First, Last, Max, Mean, Min, Sum, Top
from .dsl.stream import Stream
from .dsl.tables import Table
from .errors import StateRefused, StateTooLarge, StepFailed, StoreUnreadable
from .rows import Record, Window
from .state.store import Store
from .windows.kinds import calendar, hopping, session, sliding, tumbling, until

__all__ = [
    "App",
    "Collect",
    "Count",
    "Distinct",
    "First",
    "Last",
    "Max",
    "Mean",
    "Min",
    "Record",
    "Retry",
    "StateRefused",
    "StateTooLarge",
    "StepFailed",
    "Store",
    "StoreUnreadable",
    "Stream",
    "Sum",
    "Table",
    "Top",
    "Window",
    "calendar",
    "hopping",
    "session",
    "sliding",
    "tumbling",
    "until",
]
