"""The tables, the statements, and the form of a row.

Begin with `schema`, which has the tables, and with `row_format`, which turns a task into a row.
"""
