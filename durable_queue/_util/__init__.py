"""Small tools that any layer may import. They know nothing of tasks.

Four of them define stored formats: `json_text`, `facts`, `templates` and `envelope`.
"""
