package proxy

import (
	"strings"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/lb"
)

func TestRestrictedPortsAreOnlyForThoseWhoEnforceThem(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Routes, lb.Route{Port: feedPort, Restricted: true})
	tabletest.Put(t, tables, tables.Targets, feedTarget(feedPort, "10.1.1.5"))

	if sent := strings.Join(startFeed(t, tables, true).line(t), ""); !strings.Contains(sent, "10.1.1.5") {
		t.Errorf("the proxy gets %s", sent)
	}
	if rows, _ := (&XDS{Tables: tables}).rows(); len(rows.Routes)+len(rows.Targets) > 0 {
		t.Errorf("xDS clients get %+v", rows)
	}
}
