package inspectcmd

import (
	"testing"
	"time"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"
)

func TestStatusShowsExporter(t *testing.T) {
	now := time.Date(2026, 10, 1, 12, 0, 0, 0, time.UTC)
	for want, e := range map[string]*api.Exporter{
		"":                                nil,
		"service exporter: none":          {LastError: "away"},
		"service exporter: node2, for 3m": {Leader: "node2", Since: now.Add(-3 * time.Minute)},
		"service exporter: this node, for 1m, 7 entries": {Leader: "node1", Self: true, Since: now.Add(-time.Minute), Keys: 7},
	} {
		if got := exporterText(&render.Printer{Now: now}, e); got != want {
			t.Errorf("%+v is shown as %q, want %q", e, got, want)
		}
	}
}
