//go:build !linux

package etcd

// clampSegments does nothing: only nodes connect to other clusters, and they run
// Linux.
func clampSegments(uintptr) {}
