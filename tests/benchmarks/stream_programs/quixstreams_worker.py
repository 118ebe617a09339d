"""The jobs with Quix Streams."""

from job import JOINS, WINDOW_S, billed, changed, given, paid
from quixstreams import Application

job = given()
app = Application(
    broker_address=job.kafka,
    consumer_group=job.name,
    auto_offset_reset="earliest",
    commit_interval=1.0,
    state_dir=job.directory,
    processing_guarantee="exactly-once" if job.what in JOINS else "at-least-once",
    loglevel="WARNING",
)
kind = "bytes" if job.what == "count" else "json"
orders = app.dataframe(app.topic(job.source, key_deserializer="bytes", value_deserializer=kind))
window_ms = WINDOW_S * 1000
if job.what in JOINS:
    other = app.dataframe(app.topic(job.other, key_deserializer="bytes", value_deserializer=kind))
    if job.what == "join":
        results = orders.join_interval(other, on_merge=paid, backward_ms=window_ms, forward_ms=window_ms)
    else:
        results = orders.join_asof(other, on_merge=billed).tumbling_window(window_ms).sum().final()
else:
    results = orders.apply(changed) if job.what == "map" else orders.tumbling_window(window_ms).count().final()
results.to_topic(app.topic(job.target, key_serializer="bytes", value_serializer="json"))

if __name__ == "__main__":
    app.run()
