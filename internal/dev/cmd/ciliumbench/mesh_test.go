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
	if failed := failedRequests(req); len(failed) != 5 {
		t.Errorf("of 5 requests to a closed port, these failed: %v", failed)
	}
}

func TestDeathReportsAnOutageThatOutlastsTheWindow(t *testing.T) {
	failed := [sides][]time.Duration{causeway: {time.Second}, cilium: {time.Second, 9500 * time.Millisecond}}
	var out strings.Builder
	for _, f := range (death{kind: "cluster"}).figures(failed, 10*time.Second) {
		_ = f.report(&out)
	}
	for _, want := range []string{"| 1 | 2 | 0 | 0.500 | 0.1 **missed** |", "| 0 | 8.5 | 0 | 0.000; clustermesh still failed after 10s |"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("want %s in:\n%s", want, &out)
		}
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
