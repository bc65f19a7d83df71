"""The task types that a queue knows.

Begin with `registry`, which finds a type by its name, class or function. `task_type` has the handler and the options
of one type. `arguments` and `migration` turn a stored payload into what the handler gets.
"""
