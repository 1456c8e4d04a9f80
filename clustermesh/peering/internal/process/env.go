// Package process has what the parts of a peering process share: its name, its etcd,
// its clock and its log.
package process

import (
	"log/slog"
	"time"

	"causeway/identity"
	"causeway/kvstore"
)

// Env is what all parts of a process have in common. They share one by pointer, so its
// owner may complete it until they run.
type Env struct {
	Self identity.NodeName
	// Store is the local etcd.
	Store kvstore.Store
	// Now returns the current time. The default is time.Now.
	Now func() time.Time
	Log *slog.Logger
}
