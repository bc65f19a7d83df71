"""Models of each kind, and a way to store a value as a field."""

import dataclasses
from collections.abc import Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from ipaddress import IPv4Address
from typing import Annotated, Any, ClassVar, Generic, Literal, TypeVar

import pydantic
from pydantic import AliasChoices, AliasPath, BaseModel, Field, HttpUrl, RootModel, SecretStr
from pydantic.alias_generators import to_camel

from tests.helpers.payload_samples import SECRET, Color

T = TypeVar("T")


def holder(hint):
    """A task class with the one field `x`."""
    return dataclasses.make_dataclass("Holder", [("x", hint)])


class Page(BaseModel):
    task_type: ClassVar[str] = "page"

    url: HttpUrl
    words: int = Field(0, ge=0)


class Login(BaseModel, extra="forbid"):
    user_name: str = Field(validation_alias="user", serialization_alias="USER")
    password: SecretStr
    note: str = Field("", exclude=True, deprecated=True)

    @pydantic.computed_field
    def initial(self) -> str:
        return self.user_name[0]


class Aliased(BaseModel, alias_generator=to_camel):
    first_name: str
    city: str = Field(validation_alias=AliasPath("homes", 1, "city"))
    age: int = Field(validation_alias=AliasChoices("years", "old"))


class Strict(BaseModel, strict=True):
    at: datetime
    wait: timedelta
    blob: bytes
    price: Decimal
    names: set[str]
    color: Color
    row: Sequence[float]


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


Pet = Annotated[Cat | Dog, Field(discriminator="kind")]


class Home(BaseModel):
    pets: list[Pet]


class Box(BaseModel, Generic[T]):
    item: T


class Pages(RootModel[list[Page]]):
    pass


class Tree(BaseModel):
    branches: list["Branch"] = []


class Branch(BaseModel):
    tree: Tree | None = None


class Open(BaseModel, extra="allow"):
    data: pydantic.JsonValue = None


class Host(BaseModel, strict=True):
    """Has fields that only pydantic can write or read."""

    address: IPv4Address = Field(alias="ip")
    tags: list[str]
    token: pydantic.Base64Str
    key: SecretStr

    @pydantic.field_validator("tags", mode="before")
    @classmethod
    def split(cls, text):
        return text.split(",")

    @pydantic.field_serializer("tags")
    def join(self, tags):
        return ",".join(tags)


class Version(BaseModel):
    major: int
    minor: int

    @pydantic.model_validator(mode="before")
    @classmethod
    def parse(cls, text):
        return dict(zip(("major", "minor"), text.split("."), strict=True))

    @pydantic.model_serializer
    def text(self):
        return f"{self.major}.{self.minor}"


class Doubled(BaseModel):
    number: Annotated[int, pydantic.AfterValidator(lambda number: number * 2)]


class Private(BaseModel):
    anything: Any = None
    _seen: str = ""


@pydantic.dataclasses.dataclass(config={"strict": True})
class Visit:
    wait: timedelta = Field(alias="for")
    url: HttpUrl | None = None


@pydantic.dataclasses.dataclass
class Stay:
    nights: int = Field(gt=0)


URL = HttpUrl("https://example.org/")
PAGE = Page(url=URL, words=2)
PAGE_TEXT = '{"url":"https://example.org/","words":2}'
LOGIN = Login(user="ann", password=SECRET, note="kept")
