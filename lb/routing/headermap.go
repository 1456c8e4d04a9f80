package routing

import "strings"

// MaxHeaderMap is the size limit of a ConfigMap that holds headers, in bytes.
const MaxHeaderMap = 16 << 10

// LooksLikeHeaders reports whether a ConfigMap's entries could be headers. The
// controller caches the entries of only such ConfigMaps in full.
func LooksLikeHeaders(entries map[string]string) bool {
	size := 0
	for name, value := range entries {
		size += len(name) + len(value)
		if size > MaxHeaderMap || strings.Contains(strings.TrimSpace(value), "\n") {
			return false
		}
	}
	return true
}
