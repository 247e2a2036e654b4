"""The price flags shared by all commands that estimate costs."""

from typing import Annotated

import typer

PutPrice = Annotated[float, typer.Option(min=0, help="Dollars per million PUTs.")]
GetPrice = Annotated[float, typer.Option(min=0, help="Dollars per million GETs.")]
ListPrice = Annotated[float, typer.Option(min=0, help="Dollars per million LISTs.")]
