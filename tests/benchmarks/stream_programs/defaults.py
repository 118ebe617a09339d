"""The applications of bench_defaults: one without state, and the word count of the guide."""

from ottla.streams import App

mapping = App("mapping")
mapping.stream("mapping-input", value=str).map(str.upper).to("mapping-output")

counting = App("counting")
lines = counting.stream("counting-input", value=str)
lines.flat_map(str.split).key_by(str.lower, key=str).count("counts").map(str).to("counting-output")
