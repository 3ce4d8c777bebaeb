"""The leader's side of snapshots: `offers` chooses among those of the workers, and `recorder` journals them."""
