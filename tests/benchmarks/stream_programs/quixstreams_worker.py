"""The jobs with Quix Streams."""

from job import JOINS, LONG_WINDOW_S, WINDOW_S, WINDOWS, billed, changed, given, paid
from quixstreams import Application

job = given()
app = Application(
    broker_address=job.kafka,
    consumer_group=job.name,
    auto_offset_reset="earliest",
    commit_interval=job.commit_s,
    state_dir=job.directory,
    processing_guarantee="exactly-once" if job.what in (*JOINS, *WINDOWS) else "at-least-once",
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
elif job.what in WINDOWS:
    prices = orders.apply(lambda order: order["price"])
    if job.what == "tumbling":
        windows = prices.tumbling_window(window_ms)
    elif job.what == "hopping":
        windows = prices.hopping_window(LONG_WINDOW_S * 1000, window_ms)
    else:
        windows = prices.sliding_window(LONG_WINDOW_S * 1000)
    results = windows.sum().final()
else:
    results = orders.apply(changed) if job.what == "map" else orders.tumbling_window(window_ms).count().final()
results.to_topic(app.topic(job.target, key_serializer="bytes", value_serializer="json"))

if __name__ == "__main__":
    app.run()
