"""The few things about tasks and calls that even the lowest layers have to know.

`facts` and `templates` define stored formats.
"""
