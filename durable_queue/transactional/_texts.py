"""The drafts of a submission as one text. It is a stored format, so a later release has to read it."""

import json
from collections.abc import Iterable
from datetime import datetime

from durable_queue._core.errors import DecryptionError
from durable_queue._core.model.tasks import StoredTask
from durable_queue._core.rules.drafts import Draft
from durable_queue._core.rules.turns import Turn
lazy from durable_queue.encryption._cipher import Cipher, Place


def write_drafts(drafts: Iterable[Draft], cipher: Cipher | None) -> str:
    """Return the text of some drafts, which is encrypted if the queue has keys."""
    objects = [draft._asdict() | {"record": draft.record.to_texts()} for draft in drafts]
    text = json.dumps(objects, default=datetime.isoformat)
    return text if cipher is None else cipher.encrypt(text, Place("submission", ""))


def read_drafts(text: str, cipher: Cipher | None) -> list[Draft]:
    """Return the drafts that `write_drafts` was given. A queue with keys also reads a text from before it had them."""
    if not text.startswith("["):
        if cipher is None:
            raise DecryptionError("a submission is encrypted, and this program has no keys")
        text = cipher.decrypt(text, Place("submission", ""))
    drafts = []
    for fields in json.loads(text):
        at, after, behind = fields["turn"]
        fields["turn"] = Turn(at and datetime.fromisoformat(at), tuple(after), tuple(behind))
        fields["record"] = StoredTask.from_texts(*fields["record"])
        drafts.append(Draft(**fields))
    return drafts
