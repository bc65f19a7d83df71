"""How a story says that a run has done something else than it should."""


class DifferenceError(Exception):
    """Its `kind` is the same in each story that goes wrong in this way."""

    def __init__(self, kind, details):
        super().__init__(f"{kind}: {details}")
        self.kind = kind


def require(condition, kind, details):
    if not condition:
        raise DifferenceError(kind, details)


def expect(kind, found, expected):
    require(found == expected, kind, f"{found!r}\n  expected: {expected!r}")
