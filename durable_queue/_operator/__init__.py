"""What an operator asks of a queue, decided once. The command and the dashboard only render the values.

`finding` says what a typed text means, `advising` which remedies apply to a task, and `changing` how a `change` is made
to many tasks, such as those of a `selection`. `holds` and `reach` search trees for them. `states` and `display` have
the words that both front ends use.
"""
