"""What has happened in a story, for a person to read."""


class Log:
    """The lines of a story, and the laws that did not hold in it."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.broken: set[str] = set()

    def say(self, line: str) -> None:
        self.lines.append(line)

    def breach(self, law: str, detail: str) -> None:
        """Note that a law does not hold. The story goes on, so that one fault hides no other."""
        self.broken.add(law)
        self.say(f"WRONG: {law}: {detail}")
