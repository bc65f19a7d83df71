"""The laws of deduplication keys, which judge a walk by what has really happened in it.

The promises about these keys often allow several outcomes. An oracle would have to guess which one the queue takes,
and would become a copy of the engine. A law only says what must never happen.

`step` has what one step has shown. `admission` judges who is stored or reopened, and `order` who waits for whom.
`side` feeds those laws, and watches the handlers.
"""
