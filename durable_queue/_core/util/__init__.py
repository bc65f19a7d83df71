"""Tools for JSON, arguments, threads, processes and the operating system. Any layer may import them.

`json_text` and `envelope` define stored formats.

Four modules know of tasks. `batched`, `placeholders` and `signatures` stay here because pickles and digests of earlier
releases can have their names. `option_homes` words an error of `checks`.
"""
