"""The jobs with ottla.streams."""

from job import LONG_WINDOW_S, WINDOW_S, WINDOWS, billed, changed, given, paid

from ottla.streams import App, Sum, hopping, sliding, tumbling

job = given()
app = App(job.name)
if job.what == "map":
    app.stream(job.source, value=dict).map(changed).to(job.target)
elif job.what == "join":
    payments = app.stream(job.other, key=str, value=dict)
    app.stream(job.source, key=str, value=dict).join(payments, paid, within=WINDOW_S, grace=0).to(job.target)
elif job.what == "lookup":
    bills = app.stream(job.source, key=str, value=dict).join(app.table(job.other, key=str, value=dict), billed)
    bills.window(tumbling(WINDOW_S, grace=0)).agg("sums", total=Sum()).final().to(job.target)
elif job.what in WINDOWS:
    kinds = (
        tumbling(WINDOW_S, grace=0),
        hopping(LONG_WINDOW_S, every=WINDOW_S, grace=0),
        sliding(LONG_WINDOW_S, grace=0),
    )
    windows = app.stream(job.source, value=dict).window(kinds[WINDOWS.index(job.what)])
    windows.agg("sums", total=Sum("price")).final().to(job.target)
else:
    app.stream(job.source).window(tumbling(WINDOW_S, grace=0)).count("counts").final().to(job.target)

if __name__ == "__main__":
    import asyncio

    asyncio.run(app.serve(job.ottla, data=job.directory))
