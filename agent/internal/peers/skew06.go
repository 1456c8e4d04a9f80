package peers

import (
	"strings"

	"causeway/observe/api"
)

// codeFrom06 returns the code that a peer of 0.6.0 leaves out of its report on the connection.
func codeFrom06(reported, ownCluster string) string {
	if strings.HasPrefix(reported, "etcd of cluster "+ownCluster+": ") {
		return api.CodeEtcdUnreadable
	}
	return ""
}
