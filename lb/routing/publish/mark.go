package publish

import (
	"encoding/json"
	"fmt"
	"time"

	"causeway/kvstore"
	"causeway/lb/routing"
)

// VersionOf returns the version in the value of routing.SyncedKey, which increases with
// every write of rows. A node can tell from it that etcd has gone back. It is 0 if the
// value has none.
func VersionOf(value []byte) int64 {
	var mark struct {
		Version int64 `json:"version"`
	}
	_ = json.Unmarshal(value, &mark) // A damaged value has no version.
	return mark.Version
}

// nextMark returns the write of routing.SyncedKey, which follows the rows.
func (t *Term) nextMark() kvstore.Op {
	t.version = max(time.Now().UnixMicro(), t.version+1)
	return kvstore.Op{Kind: kvstore.OpPut, Key: routing.SyncedKey, Value: fmt.Appendf(nil, `{"version":%d}`, t.version)}
}
