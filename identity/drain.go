package identity

import (
	"fmt"
	"time"

	"causeway/internal/codec"
)

// Drain is a row of the drains table: whether a cluster has asked the mesh to
// send the new connections of its global services elsewhere. Undoing a drain
// rewrites the entry, so a missing one means that etcd has lost it.
type Drain struct {
	Cluster string `json:"cluster"`
	Drained bool   `json:"drained"`
	// Since is the time of the last change, by the clock of the node that made it, but after
	// the previous one. The later of two entries wins.
	Since time.Time `json:"since"`
}

// DrainKey returns the key of a cluster's [Drain].
func DrainKey(cluster string) string { return IdentitiesPrefix(cluster) + "drain" }

// EncodeDrain returns the stored form of d.
func EncodeDrain(d Drain) []byte {
	d.Since = d.Since.UTC()
	return encode(d)
}

// DecodeDrain decodes and validates the entry at a DrainKey.
func DecodeDrain(key string, value []byte) (Drain, error) {
	var d Drain
	if err := codec.Unmarshal(value, &d); err != nil {
		return Drain{}, fmt.Errorf("drain entry: %w", err)
	}
	if key != DrainKey(d.Cluster) {
		return Drain{}, fmt.Errorf("drain entry: the value is for cluster %s, but the key is %s",
			quote(d.Cluster), quote(key))
	}
	d.Since = d.Since.UTC()
	if d.Since.Year() < 2000 || d.Since.Year() >= 3000 {
		return Drain{}, fmt.Errorf("drain entry: time %s is not plausible", d.Since.Format(time.RFC3339))
	}
	return d, nil
}
