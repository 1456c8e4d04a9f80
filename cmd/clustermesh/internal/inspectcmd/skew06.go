package inspectcmd

import (
	"strings"

	"causeway/internal/problem"
	"causeway/k8s/install"
	"causeway/observe/api"
)

// isMissingCAOf06 recognizes a missing CA Secret, for which an agent or a controller of 0.6.0
// sets no code.
func isMissingCAOf06(p api.Problem) bool {
	return p.ID == problem.Etcd && p.Code == "" && strings.Contains(p.Message, install.AuthorityName)
}
