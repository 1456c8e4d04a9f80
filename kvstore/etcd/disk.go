package etcd

import (
	"fmt"
	"strconv"

	"google.golang.org/grpc/metadata"

	"causeway/kvstore/internal/protocol"
)

// etcd exits without warning when its disk is full. The embedded server therefore
// reports low disk space in a response header.

// diskFinding returns the finding for a response's header, or "" if there is
// enough space.
func diskFinding(header metadata.MD) string {
	for _, text := range header.Get(protocol.DiskHeader) {
		if left, err := strconv.ParseUint(text, 10, 64); err == nil {
			return fmt.Sprintf("etcd's disk has %d MB free, and etcd exits when it is full: "+
				"free up space or enlarge the disk", left>>20)
		}
	}
	return ""
}
