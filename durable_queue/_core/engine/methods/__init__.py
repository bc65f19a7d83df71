"""What the methods of `DurableQueue` do after they have checked their arguments.

Begin with `enqueue`. The calls that only the consumer can carry out, such as `cancel`, are in `operations`. `dispatch`
runs such a call here, or sends it to the consumer as a request. `replacing` turns an enqueue into such a call.
`queries` reads tasks, `situation` explains them, and `waits` waits for them to end.
"""
