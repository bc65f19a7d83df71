"""What the methods of `DurableQueue` do after they have checked their arguments."""
