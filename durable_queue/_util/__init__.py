"""Small tools that any layer may import. They know nothing of tasks, and each can be read alone.

Four of them define stored formats: `json_text`, `facts`, `templates` and `envelope`.
"""
