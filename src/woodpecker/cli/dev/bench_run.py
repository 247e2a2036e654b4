"""What all ``woodpecker bench`` commands share: choosing the target and reporting the result."""

import asyncio
import inspect
import os
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from woodpecker.base.host.local_paths import read_small
from woodpecker.base.host.system import refuse_on_windows
from woodpecker.base.lazy_dataclasses import dataclass
from woodpecker.base.text import decode_text
from woodpecker.cli.common.output import counted
from woodpecker.cli.common.prices import GetPrice, ListPrice, PutPrice
from woodpecker.cli.common.session import Session
from woodpecker.errors import InvalidRequest
from woodpecker.log.rules.costs import RequestPrices

if TYPE_CHECKING:
    from woodpecker.bench.report import Report, Row
    from woodpecker.bench.target import Target

    Work = Callable[[Target, Callable[[str], None]], Awaitable[Sequence[Row]]]

PRICES = RequestPrices()
STDOUT = Path("-")


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """The flags that every benchmark accepts."""

    ctx: typer.Context
    store: Annotated[
        str | None,
        typer.Option(
            "--store", metavar="URL", help="The store to measure. [default: the configured store]"
        ),
    ] = None
    server: Annotated[
        str | None,
        typer.Option(
            metavar="seaweed|minio|localbucket",
            help="Start this object store for the run, and measure it instead.",
        ),
    ] = None
    put_ms: Annotated[
        float | None,
        typer.Option(
            "--put-ms",
            min=0,
            max=10_000,
            metavar="MS",
            help="Delay the bucket, so that PUTs take this long (median) and GETs take 25 ms.",
        ),
    ] = None
    nodes: Annotated[
        int | None,
        typer.Option(
            "--nodes", min=2, metavar="N", help="Start N LogStore nodes and measure mode quorum."
        ),
    ] = None
    uvloop: Annotated[
        bool, typer.Option("--uvloop", help="Run on uvloop, which the extra `fast` installs.")
    ] = False
    json: Annotated[
        Path | None,
        typer.Option(
            "--json",
            metavar="FILE",
            help="Also write the results to this file as JSON. With -, print JSON instead of text.",
        ),
    ] = None
    compare: Annotated[
        Path | None,
        typer.Option(
            "--compare", metavar="OLD.json", help="Compare with the JSON results of an earlier run."
        ),
    ] = None
    plot: Annotated[
        Path | None,
        typer.Option(
            "--plot",
            metavar="FILE.svg",
            help="Plot latency against load, or a lasting load over time.",
        ),
    ] = None
    put_price: PutPrice = PRICES.puts
    get_price: GetPrice = PRICES.gets
    list_price: ListPrice = PRICES.lists

    @property
    def prices(self) -> RequestPrices:
        """Of requests to the bucket."""
        return RequestPrices(puts=self.put_price, gets=self.get_price, lists=self.list_price)


def measuring(command: Callable[..., None]) -> Callable[..., None]:
    """Give ``command`` the flags of ``Run``; they arrive as its parameter ``run``."""
    signature = inspect.signature(command)
    own = [p for p in signature.parameters.values() if p.name != "run"]
    common = list(inspect.signature(Run).parameters.values())
    names = [p.name for p in common]

    def wrapper(**values: Any) -> None:  # noqa: ANN401  whatever typer has read
        refuse_on_windows("benchmarking")
        run = Run(**{name: values.pop(name) for name in names})
        command(run=run, **values)

    wrapper.__name__, wrapper.__doc__ = command.__name__, command.__doc__
    wrapper.__signature__ = signature.replace(parameters=[*own, *common])  # type: ignore[attr-defined]
    wrapper.__annotations__ = {p.name: p.annotation for p in [*own, *common]}
    return wrapper


def measure(run: Run, work: Work, show: Callable[[Report], list[str]] | None = None) -> Report:
    """Run, print, write, draw, compare. Returns what was found. ``show`` replaces the usual text."""
    from woodpecker.bench.report import compare, from_json, lines, to_json
    from woodpecker.bench.stopping import run_benchmark

    for path in (run.json, run.plot):
        if path is not None and path != STDOUT:
            _check_writable(path)
    old = None if run.compare is None else from_json(read_file(run.compare), where=str(run.compare))
    loop_factory = _loop_factory(run)
    report = run_benchmark(_report(run, work), loop_factory)
    if run.json is not None and run.json != STDOUT:
        write_file(run.json, to_json(report) + "\n")
    print(to_json(report) if run.json == STDOUT else "\n".join((show or lines)(report)))
    if run.plot is not None:
        draw(report, run.plot)
    if old is not None:
        out = sys.stderr if run.json == STDOUT else sys.stdout
        print("\n".join(compare(old, report)), file=out)
    return report


def draw(report: Report, path: Path) -> None:
    """Write the plot that suits the report. Raises: InvalidRequest."""
    from woodpecker.bench.lasting.plot import lasting_svg
    from woodpecker.bench.plot import latency_svg

    write_file(path, (lasting_svg if report.command == "lasting" else latency_svg)(report))


def metadata_for(ctx: typer.Context, *, nodes: int | None = None) -> str | None:
    """The metadata store that this measurement uses. Raises: InvalidRequest: a flag cannot be applied."""
    session: Session = ctx.obj
    if session.flags.get("buffer") is not None:
        raise InvalidRequest(
            "bench does not take --buffer: measure that directory with --store DIR"
        )
    # The other benchmarks start servers, or set up stores of their own.
    if ctx.info_name == "append" and nodes is None:
        return session.config.text("metadata")
    if session.flags.get("metadata") is not None:
        raise InvalidRequest(
            "--metadata applies only to bench append, without --nodes: leave it out"
        )
    return None


def read_file(path: Path) -> str:
    """A report written before. Raises: InvalidRequest."""
    try:
        return decode_text(read_small(path, str(path), 64), str(path))
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be read: {error.strerror}") from error


def write_file(path: Path, text: str) -> None:
    """Raises: InvalidRequest."""
    try:
        path.write_text(text)
    except OSError as error:
        raise InvalidRequest(f"{path} cannot be written: {error.strerror}") from error


def _check_writable(path: Path) -> None:
    if path.is_dir() or not os.access(path if path.exists() else path.parent, os.W_OK):
        raise InvalidRequest(f"{path} cannot be written: name a file in a writable folder")


def _loop_factory(run: Run) -> Callable[[], asyncio.AbstractEventLoop] | None:
    if not run.uvloop:
        return None
    try:
        import uvloop
    except ImportError as error:
        raise InvalidRequest(
            "--uvloop needs an extra: pip install 'woodpecker-wal[fast]'"
        ) from error
    factory: Callable[[], asyncio.AbstractEventLoop] = uvloop.new_event_loop
    return factory


async def _report(run: Run, work: Work) -> Report:
    from woodpecker.base.host.machine import interpreter_build, load_average
    from woodpecker.bench.distant.distance import Distance
    from woodpecker.bench.distant.proxy import delayed
    from woodpecker.bench.report import Report
    from woodpecker.bench.requests import priced
    from woodpecker.bench.servers import StoreUrls, started
    from woodpecker.bench.target import open_target

    session: Session = run.ctx.obj
    session.writable()
    metadata = metadata_for(run.ctx, nodes=run.nodes)
    load = load_average()
    async with AsyncExitStack() as stack:
        if run.server is not None:
            place = await stack.enter_async_context(started(run.server))
        else:
            place = StoreUrls(run.store or session.store)
        if run.put_ms is not None:
            distance = Distance(put_ms=run.put_ms)
            far = await stack.enter_async_context(delayed(place.storage or place.store, distance))
            place = StoreUrls(far.url) if place.storage is None else StoreUrls(place.store, far.url)
        scratch = open_target(place.store, place.storage, nodes=run.nodes or 0, metadata=metadata)
        target = await stack.enter_async_context(scratch)
        rows = priced(await work(target, say), run.prices)
    store = run.server or target.settings.public_url
    if run.put_ms is not None:
        store += f" behind a delay of {run.put_ms:g} ms per PUT"
    if run.nodes is not None:
        store = f"{counted(run.nodes, 'node')} in {store}"
    if metadata is not None:
        store += f", metadata in {'etcd' if metadata.startswith('etcd:') else 'SQLite'}"
    command = str(run.ctx.info_name)
    return Report(
        command=command,
        store=store,
        rows=rows,
        load_average=load,
        build=interpreter_build(),
        loop="uvloop" if run.uvloop else "asyncio",
    )


def print_progress(what: str) -> None:
    """Print a result of a long run at once, also without a terminal."""
    print(what, file=sys.stderr, flush=True)


def say(what: str) -> None:
    """Progress, where a person looks."""
    if sys.stderr.isatty():
        print(f"\r\x1b[K{what} ...", end="", file=sys.stderr, flush=True)
