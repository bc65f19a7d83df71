"""What a queue has given to the application beyond its annotations; `passing_on` says why that is kept."""


class Delivered:
    """The parts of values that the application may pass on although it has not declared them.

    Attributes:
        classes: the subclasses that have been read for a base class.
        keys: the undeclared keys that have been read in a typed dict.
    """

    def __init__(self) -> None:
        self.classes: set[type] = set()
        self.keys: set[str] = set()

    def __bool__(self) -> bool:
        return bool(self.classes or self.keys)
