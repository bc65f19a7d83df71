"""The classes that need pydantic."""

from datetime import datetime
from typing import Any

from pydantic import BaseModel, ConfigDict, Field, RootModel


class Order(BaseModel):
    content: Any = None
    price: float = 1.5
    at: datetime | None = None


class RushOrder(Order):
    hours: int = Field(default=2, alias="inHours")


class Loose(BaseModel):
    model_config = ConfigDict(extra="allow")
    number: int = 0


class Key(BaseModel, frozen=True):
    number: int = 0
    word: str = ""


class Page[T](BaseModel):
    items: list[T] = []


class Numbers(RootModel[list[int]]):
    pass
