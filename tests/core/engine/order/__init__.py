"""Tasks with `in_order`."""
