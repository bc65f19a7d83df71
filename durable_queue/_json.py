"""The module that the pickled records of earlier releases name; an adapter may hold such records."""

from durable_queue._util.json_text import JsonText as JsonText
