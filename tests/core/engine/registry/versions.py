"""What the tests of versions share: three versions of one task class, and programs that know one of them."""

import attrs


@attrs.frozen
class MailV1:
    """One address, as text."""

    task_type = "mail"
    address: str = "a"


@attrs.frozen
class MailV2:
    """The field has another name."""

    task_type = "mail"
    to: str = "a"


@attrs.frozen
class MailV3:
    """Several addresses."""

    task_type = "mail"
    to: list[str]


VERSIONS = {1: MailV1, 2: MailV2, 3: MailV3}


def migrate(payload, version):
    """Make one step, as the page of the documentation does."""
    if version == 1:
        return {"to": payload["address"]}
    return {"to": [payload["to"]]}


class Program:
    """A `queue` that knows the mail type up to one version; `ran` lists the tasks that it has run."""

    def __init__(self, make_queue, version, **options):
        self.ran = []
        self.queue = make_queue(**options)
        self.queue.register(VERSIONS[version], self._note, version=version, migrate=migrate)

    async def _note(self, task, context):
        self.ran.append(task)

    async def run(self):
        """Start, do all there is, and stop."""
        await self.queue.start()
        await self.queue.drain()
        await self.queue.stop()
