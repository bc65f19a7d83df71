"""The former location of `JsonText`.

An adapter may hold records that an earlier release has pickled. Those name this module, so it must stay.
"""

from durable_queue._util.json_text import JsonText as JsonText
