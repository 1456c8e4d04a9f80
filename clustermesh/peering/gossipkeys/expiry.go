package gossipkeys

import (
	"time"

	"causeway/clustermesh/peering/records"
)

// ExpiryKey says when the gossip keys must be replaced.
const ExpiryKey = records.HoldersPrefix + "key-expiry"

// exposedKeyLifetime lets one rotation cover a series of disconnects.
const exposedKeyLifetime = 10 * time.Second

// Expiry is the value of ExpiryKey.
type Expiry struct {
	Due time.Time `json:"due"`
	// Exposed is true if somebody outside the mesh may know the keys.
	Exposed bool `json:"exposed,omitempty"`
	// Keys has the fingerprints of the keys that expire. If another cluster replaces
	// them first, this one need not.
	Keys []string `json:"keys,omitempty"`
	// Retry is the time of the next attempt, and Problem why the last one failed.
	Retry   time.Time `json:"retry,omitzero"`
	Problem string    `json:"problem,omitempty"`
}

// ExposedExpiry returns the value that requests a rotation. Keys is filled in afterwards,
// so that it includes one that was on its way to a peer during the disconnect.
func ExposedExpiry(now time.Time) []byte {
	return records.Encode(Expiry{Due: now.Add(exposedKeyLifetime).UTC(), Exposed: true})
}
