package proxy

import (
	"context"

	dto "github.com/prometheus/client_model/go"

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

// renameClusterLabel06 renames the label in which a proxy of 0.6.0 has the backend's
// cluster. Such a proxy runs on after an upgrade until its connections have ended.
func renameClusterLabel06(f *dto.MetricFamily) {
	for _, m := range f.Metric {
		for _, l := range m.Label {
			if l.GetName() == "cluster" {
				l.Name = new("backend_cluster")
			}
		}
	}
}
