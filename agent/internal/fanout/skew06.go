package fanout

import "causeway/internal/version"

// cannotBePolled reports whether a node runs 0.6.0, which rejects the operations readStatus
// and readServices.
func cannotBePolled(n Node) bool { return version.IsPrevious(n.Version) }
