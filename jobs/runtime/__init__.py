"""How jobs spread their work: units over Ray, attempts at them, and data loaded ahead."""
