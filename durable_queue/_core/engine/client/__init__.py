"""What every queue has, whether or not it ever runs a task.

Begin with `writer`, which runs the transactions. `work` is all that it knows of the consumer's half. `parts` assembles
the objects that keep the state, such as `consumer_lock`.
"""
