package proxy

import (
	"context"

	"causeway/internal/version"
)

// Runs06 reports whether a proxy of 0.6.0 responds at an admin socket in dir.
func Runs06(ctx context.Context, dir string) bool {
	found := sockets{dir}
	for _, n := range found.list() {
		status, err := adminClient{found.path(n)}.status(ctx, adminTimeout)
		if err == nil && version.IsPrevious(status.Version) {
			return true
		}
	}
	return false
}
