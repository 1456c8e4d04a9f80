package l7

// This file has what is sent only for agents of 0.6.0.

// enforcesParameter is in the feed's query. Without it, 0.6.0 withholds restricted ports.
const enforcesParameter = "enforces"
