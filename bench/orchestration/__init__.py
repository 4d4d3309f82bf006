"""Time of commands, pages and bookkeeping, and the accuracy of `nextscale plan`."""
