"""Texts that mean something to SQL, to patterns, to C or to a terminal, and names that are like them."""

TAKEN = {
    "statement": "x'); DROP TABLE tasks;--",
    "condition": "' OR 1=1 --",
    "quote": "'",
    "double quote": 'a"b',
    "any": "%",
    "one": "_",
    "set": "[a]",
    "glob": "*",
    "backslash": "a\\",
    "escape": "a\\u0000b",
    "parameter": "?1",
    "lines": "a\nb\r\n",
    "emoji": "\U0001f469\u200d\U0001f680",
    "right to left": "\u202ea\u200f",
    "json": '"]}, null',
}
"""Texts that are ids and names like any others."""

REFUSED = {"empty": "", "NUL": "a\0b", "ends in NUL": "a\0", "surrogate": "\ud800", "endless": "a" * 10_000}
"""Texts that are none: blank, cut short by C code, no UTF-8, or too long."""

NEIGHBOURS = ("a", "xa", "ab")
"""Names that a pattern, or a text that is cut short, could take for one of those above."""
