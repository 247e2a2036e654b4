"""Runs the real drivers under simulated faults, seed by seed."""

import sys
from typing import Annotated

import typer
from tests.kit.sim import campaign, plan
from tests.kit.sim.mutants import all_mutants, planted
from tests.kit.sim.run import run_seed

app = typer.Typer(
    add_completion=False,
    help="Test Woodpecker in a deterministic simulator.\n\nThe simulator runs in one "
    "process on virtual time. Each seed injects different faults.",
)


@app.command("run")
def run(
    seeds: Annotated[int, typer.Option(min=1, help="The number of seeds to run.")] = 100,
    first: Annotated[int, typer.Option(min=0, help="The first seed.")] = 0,
    jobs: Annotated[int, typer.Option(min=1, help="The number of processes to use.")] = 1,
    kind: Annotated[
        str,
        typer.Option(
            metavar="any|object|quorum|stream|kafka|queue|accounts",
            help="What to simulate: logs in one mode, the streaming service, Kafka applications, "
            "work queues or conditional writes.",
        ),
    ] = "any",
    mutant: Annotated[
        str,
        typer.Option(metavar="NAME", help="Plant this bug, to check that the simulator finds it."),
    ] = "",
    trace: Annotated[
        bool,
        typer.Option(
            "--trace", help="Print each event with its virtual time, sender and receiver."
        ),
    ] = False,
    seconds: Annotated[float | None, typer.Option(help="Stop after this many seconds.")] = None,
) -> None:
    """Run the simulator with a range of seeds.

    The exit code is 1 if a guarantee was violated, or if some kind of fault never occurred.
    """
    kinds = ("any", *plan.KINDS, plan.STREAM, plan.KAFKA, plan.QUEUE, plan.ACCOUNTS)
    if kind not in kinds:
        raise typer.BadParameter(f"--kind {kind!r}: choose one of {', '.join(kinds)}")
    if mutant and mutant not in all_mutants():
        raise typer.BadParameter(f"--mutant {mutant!r}: the command 'mutants' lists them")
    campaign.prepare_process()
    if trace:
        with planted(mutant):
            results = [
                run_seed(seed, kind=kind, write=sys.stdout.write)
                for seed in range(first, first + seeds)
            ]
        for result in results:
            typer.echo(campaign.told(result, kind, mutant) if not result.is_good else "sound")
        raise typer.Exit(0 if all(result.is_good for result in results) else 1)
    done = campaign.run_many(
        first, seeds, kind=kind, jobs=jobs, mutant=mutant, seconds=seconds, say=typer.echo
    )
    typer.echo(str(done))
    raise typer.Exit(0 if done.is_good else 1)


@app.command("mutants")
def mutants() -> None:
    """List the bugs that --mutant can plant."""
    for mutant in all_mutants().values():
        typer.echo(f"{mutant.name:32} {mutant.kind:7} without: {mutant.rule}")


if __name__ == "__main__":
    app()
