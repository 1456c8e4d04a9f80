package testbed

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/testbed/internal/traffic"
)

func TestDemoRunCheck(t *testing.T) {
	both := map[string]int{"east": 2, "west": 2}
	westOnly := map[string]int{"west": 2}
	for _, tc := range []struct {
		name    string
		failed  int
		by      map[string]int
		servers map[string]int
		want    string // part of the error; empty: none
	}{
		{"both answer", 0, map[string]int{"east": 4, "west": 6}, both, ""},
		{"one is silent", 0, map[string]int{"east": 0, "west": 10}, both, "0 responses from east, which has 2 servers"},
		{"the other serves", 0, map[string]int{"east": 0, "west": 10}, westOnly, ""},
		{"a deleted one answers", 0, map[string]int{"east": 1, "west": 9}, westOnly, "1 responses from east, which has 0 servers"},
		{"some fail", 3, map[string]int{"east": 4, "west": 3}, both, "3 of 10 requests of east's client failed: timeout 3"},
	} {
		run := demoRun{Client: "east", Requests: 10, Failed: tc.failed, By: tc.by, errors: map[string]int{"timeout": tc.failed}}
		err := run.check(tc.servers)
		if (tc.want == "" && err != nil) || (tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want))) {
			t.Errorf("%s: got %v, want %q", tc.name, err, tc.want)
		}
	}
}

func TestPercentile(t *testing.T) {
	var samples []time.Duration
	for i := 200; i >= 1; i-- {
		samples = append(samples, time.Duration(i)*time.Millisecond)
	}
	for p, want := range map[int]float64{50: 100, 99: 198, 100: 200} {
		if got := traffic.Percentile(samples, p); got != want {
			t.Errorf("p%d of 1…200 ms: got %v, want %v", p, got, want)
		}
	}
	if got := traffic.Percentile([]time.Duration{1234567 * time.Nanosecond}, 99); got != 1.2 {
		t.Errorf("got %v, want 1.2", got)
	}
	if got := traffic.Percentile(nil, 50); got != 0 {
		t.Errorf("of nothing: got %v", got)
	}
}

// TestCountServers includes a backend in several slots, as seen during a map update.
func TestCountServers(t *testing.T) {
	at := func(addr string) netip.AddrPort { return netip.MustParseAddrPort(addr) }
	got := countServers([]datapath.BackendEntry{
		{Address: at("10.1.1.2:8080"), Owner: 1}, {Address: at("10.2.1.2:8080"), Owner: 2},
		{Address: at("10.2.2.2:8080"), Owner: 2}, {Address: at("10.2.2.2:8080"), Owner: 2},
	})
	if responseCounts(got) != "east 1, west 2" {
		t.Errorf("got %v", got)
	}
}

func TestRecentWarnings(t *testing.T) {
	log := filepath.Join(t.TempDir(), "agent.log")
	lines := []string{"level=WARN msg=1", "level=INFO msg=2", "level=ERROR msg=3", "level=WARN msg=4", "level=DEBUG msg=5", "level=WARN msg=6"}
	if err := os.WriteFile(log, []byte(strings.Join(lines, "\n")+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, want := recentWarnings(log), []string{lines[2], lines[3], lines[5]}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := recentWarnings(log + ".missing"); len(got) != 0 {
		t.Errorf("of a missing log: got %q", got)
	}
}

func TestDemoSpread(t *testing.T) {
	one := LoadResult{By: map[string]int{"east": 4}, Servers: map[string]int{"east/1": 4}}
	local := LoadResult{By: map[string]int{"east": 4}, Servers: map[string]int{"east/1": 2, "east/2": 2}}
	both := LoadResult{By: map[string]int{"east": 2, "west": 2}, Servers: map[string]int{"east/1": 2, "west/1": 2}}
	failing := both
	failing.Failed = 1

	for _, tc := range []struct {
		balancing string
		calls     LoadResult
		ok        bool
	}{
		{balancingL4, one, true}, {balancingL4, local, false},
		{balancingL7, both, true}, {balancingL7, local, false}, {balancingL7, failing, false},
	} {
		err := checkSpread(tc.balancing, &tc.calls)
		if (err == nil) != tc.ok {
			t.Errorf("%+v: got %v", tc, err)
		}
	}
}

func TestDemoFailoverVerdict(t *testing.T) {
	at := func(ms int64) time.Time { return time.UnixMilli(1e6 + ms) }
	times := failoverTimes{killed: at(0), removed: at(30_000), recovered: at(31_000)}
	connections := &LoadResult{Failed: 3, Connects: Connects{Calls: 9, Failed: 1}, By: map[string]int{"west": 2}}

	used := &LoadResult{By: map[string]int{"west": 5}}
	if got, _ := times.judge(used, connections); got.L4.Calls != 9 || got.L4.Failed != 1 || got.L4.Broken != 2 {
		t.Errorf("got %+v", got.L4)
	}
	if _, err := times.judge(used, new(LoadResult)); err == nil {
		t.Error("L4 connections that never used west show nothing, but they pass")
	}

	for _, tc := range []struct {
		name     string
		byWest   int
		failures []LoadFailure
		wantMS   int64
		ok       bool
	}{
		{"nothing fails", 5, nil, 0, true},
		{"only a call in flight fails", 5, []LoadFailure{{Sent: at(-3)}}, 0, true},
		{"slow machine", 5, []LoadFailure{{Sent: at(29_000)}, {Sent: at(10)}}, 29_000, true},
		{"the connection stays broken", 5, []LoadFailure{{Sent: at(31_500)}}, 31_500, false},
		{"west was not in use", 0, nil, 0, false},
	} {
		got, err := times.judge(&LoadResult{By: map[string]int{"west": tc.byWest}, Failures: tc.failures}, connections)
		if got.FailoverMS != tc.wantMS || got.RemovedMS != 30_000 || (err == nil) != tc.ok {
			t.Errorf("%s: got %+v, %v", tc.name, got, err)
		}
	}
}
