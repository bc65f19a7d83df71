"""The pydantic models of the generated programs."""

from pydantic import BaseModel


class Address(BaseModel):
    street: str = ""
    city: str = "Bonn"


class Patch(BaseModel):
    name: str | None = None
    email: str | None = None
    addresses: dict[str, Address] = {}


class AdminPatch(Patch):
    level: int = 0
