"""Classes of typed records."""

from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from typing import Annotated
from uuid import UUID

import ottla.client as ottla


@dataclass
class Order:
    number: int
    item: str
    note: str | None = None


class Size(Enum):
    SMALL = "S"
    LARGE = "L"


@dataclass
class Address:
    street: str
    since: date


@dataclass
class Everything:
    number: int
    share: float
    sure: bool
    data: bytes
    at: datetime
    on: date
    who: UUID
    price: Annotated[Decimal, ottla.Digits(10, 2)]
    size: Size
    home: Address
    work: Address | None
    tags: list[str] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)
