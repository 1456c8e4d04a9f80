package proxy

import (
	"strings"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/lb"
	"causeway/lb/l7/state"
)

func TestRestrictedPortsAreOnlyForThoseWhoEnforceThem(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Routes, lb.Route{Port: feedPort, Restricted: true})
	tabletest.Put(t, tables, tables.Targets, feedTarget(feedPort, "10.1.1.5"))
	for query, want := range map[string]bool{"?" + state.Enforces: true, "": false} {
		sent := strings.Join(startFeedWithQuery(t, tables, true, query).line(t), "")
		if strings.Contains(sent, "10.1.1.5") != want || !strings.Contains(sent, "synced") {
			t.Errorf("a proxy with the query %q gets %s", query, sent)
		}
	}
	if rows, _ := (&XDS{Tables: tables}).rows(); len(rows.Routes)+len(rows.Targets) > 0 {
		t.Errorf("xDS clients get %+v", rows)
	}
}
