// Package quota limits the keys that a watch delivers, so that another cluster's etcd
// cannot exhaust an agent's memory. Both implementations of the store use it.
package quota

// Quota limits the size of a watch. Keys over the limit are omitted and counted
// in Status.Excess until capacity is available.
type Quota struct {
	// Entries is the maximum number of keys.
	Entries int
	// Bytes is the maximum total size of keys and values.
	Bytes int64
}

// allows reports whether the given usage is within the quota.
func (q Quota) allows(entries int, bytes int64) bool {
	return (q.Entries <= 0 || entries <= q.Entries) && (q.Bytes <= 0 || bytes <= q.Bytes)
}
