"""The price flags shared by all commands that estimate costs."""

from __future__ import annotations

from typing import Annotated, TypeAlias

import typer

PutPrice: TypeAlias = Annotated[float, typer.Option(min=0, help="Dollars per million PUTs.")]
GetPrice: TypeAlias = Annotated[float, typer.Option(min=0, help="Dollars per million GETs.")]
ListPrice: TypeAlias = Annotated[float, typer.Option(min=0, help="Dollars per million LISTs.")]
