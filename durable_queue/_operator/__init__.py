"""What an operator asks of a queue. The decisions are made here; the command and the dashboard only show them.

- `finding` says which tasks a typed text means, and `selection` which tasks some filters match.
- `advising` says which remedies apply to a task. `holds` finds the holds in its way.
- `change` changes one task, and `changing` changes many. `reach` finds what a change does to the tree of a task.
- `rescheduling` tries out another time or priority, and starts work ahead of its time.
- `overview` sums up a whole queue, and `timeline` says when each task of a tree waited and ran.
- `needs` finds the failures that are not worth a retry.
- `unstored` says what a killed program has left only in its relay log.
- `reading` and `trees` read records for those reports, with a limit on the number of reads.
- `states`, `display` and `explained` have the words that the command and the dashboard share.

Begin with `advising`. It shows the pattern: a function returns a value, which the command prints as command lines and
the dashboard shows as buttons. Where the two must behave differently, they pass different arguments.
"""
