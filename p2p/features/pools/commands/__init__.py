"""``p2pctl nodes pools`` (`pools`), and the cost of pools in ``p2pctl nodes gpus --usage`` (`gpus`)."""
