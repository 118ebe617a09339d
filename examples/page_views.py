"""Counts the views of each page in windows of one minute, by the time at which they happened."""

from dataclasses import dataclass
from datetime import datetime

from ottla.streams import App, Count, Mean, tumbling


@dataclass
class View:
    """A record of the topic `views`."""

    page: str
    at: datetime
    load_ms: int


app = App("page-views")
views = app.stream("views", value=View, time=lambda view: view.at).key_by(lambda view: view.page, key=str)
minutes = views.window(tumbling("1m", grace="10s")).agg("minutes", views=Count(), load_ms=Mean("load_ms"))
minutes.changes().to("views-per-minute")  # final() would give one result when the minute is over
minutes.late().to("views-late")
