//go:build linux

package main

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"causeway/testbed/internal/connload"
)

func TestClientTellsBackendsAndFailuresApart(t *testing.T) {
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Served-By", "old")
		if requests.Add(1) >= 3 {
			w.Header().Set("X-Served-By", "new")
		}
	}))
	req := request{Address: netip.MustParseAddrPort(server.Listener.Addr().String()), Backend: "new", Length: time.Minute}
	if err := awaitBackend(req); err != nil || requests.Load() < 3 {
		t.Errorf("the wait ended after %d requests: %v", requests.Load(), err)
	}
	server.Close()
	req.Length = 5 * loadInterval
	if result := runLoad(req); result.FailedConnects != result.Attempts || !result.StillFailing {
		t.Errorf("a load on a closed port gave %v, and still fails: %t", result, result.StillFailing)
	}
}

func TestDeathReportsAnOutageThatOutlastsTheWindow(t *testing.T) {
	began := time.Now()
	results := [sides]loadResult{
		causeway: {Summary: connload.Summary{FailedRequests: 1}},
		cilium: {
			Summary:      connload.Summary{FailedConnects: 2, FirstFailure: began, LastFailure: began.Add(8500 * time.Millisecond)},
			StillFailing: true,
		},
	}
	cluster := death("cluster", west, nil)

	var out strings.Builder
	for _, f := range cluster.figures(results) {
		_ = f.report(&out)
	}
	for _, want := range []string{
		"failed connect() | 0 | 2 | 0 | 0.000 |",
		"failed after connect() | 1 | 0 | 0 | – |",
		"| 0 | 8.5 | 0 | 0.000; clustermesh still failed at the end |",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("want %s in:\n%s", want, &out)
		}
	}

	if err := cluster.regression(results); err != nil {
		t.Errorf("no connect() failed with Causeway, but: %v", err)
	}
	results[encrypted].FailedConnects = 1
	if cluster.regression(results) == nil {
		t.Error("a failed connect() is no regression")
	}
}

func TestTunnelInOneDirectionIsRejected(t *testing.T) {
	for packets, want := range map[int64][2]bool{5: {true, false}, 1005: {false, false}, 2005: {false, true}} {
		got := [2]bool{checkTunnel("VXLAN", false, packets, 1000) == nil, checkTunnel("VXLAN", true, packets, 1000) == nil}
		if got != want {
			t.Errorf("%d packets pass as native and as tunneled: %v, want %v", packets, got, want)
		}
	}
}
