"""The consumer's loop: write outcomes, claim the next tasks, and wake up when something is due."""
