"""Tools for JSON, arguments, threads, processes and the operating system. Any layer may import them.

`json_text` and `envelope` define stored formats.
"""
