"""The ways to read a channel or a log as a table."""

from benchmarks.interfaces.cases import EACH_PARSED, READ, way


def payloads_of(table):
    if "payload" in table.column_names:
        return table["payload"].to_pylist()
    fields = (table[name].to_pylist() for name in ("id", "user", "text"))
    return [
        b'{"id":%d,"user":"%s","text":"%s"}' % (a, b.encode(), c.encode())
        for a, b, c in zip(*fields, strict=True)
    ]


@way("to_arrow", READ, "asyncio")
@way("to_arrow of a log", READ, "asyncio", log=True)
async def to_arrow(run, source):
    with run.timed():
        table = await (await source.to_arrow()).read_all()
    return payloads_of(table)


@way("blocking to_arrow", READ, "blocking")
@way("blocking to_arrow of a log", READ, "blocking", log=True)
def blocking_to_arrow(run, source):
    with run.timed():
        table = source.to_arrow().read_all()
    return payloads_of(table)


@way("to_arrow as JSON", READ, "blocking", reason=EACH_PARSED)
@way("to_arrow of a log as JSON", READ, "blocking", log=True, reason=EACH_PARSED)
def to_arrow_as_json(run, source):
    with run.timed():
        table = source.to_arrow(payload="json").read_all()
    return payloads_of(table)
