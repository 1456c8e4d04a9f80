package peerapi

import (
	"slices"
	"strings"
	"testing"

	"causeway/agent/internal/problems"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/observe/api"
	"causeway/tunnel/transit"
)

func TestTransitInStatus(t *testing.T) {
	links := &transit.Status{
		Running: true,
		Relays:  []transit.RelayStatus{{Name: "node1", Up: true}, {Name: "node2", Address: "192.0.2.2:7971"}},
		Peers: []transit.PeerStatus{
			{Cluster: "lost", Error: "dial 203.0.113.1:443: timeout"},
			{Cluster: "slow", Up: true, Transport: transit.TCP, Error: "no UDP response"},
		},
	}
	s := api.Status{Transit: links, Peers: withTransit([]api.Peer{
		{Name: "near", State: "connected", Path: identity.PathDirect},
		{Name: "lost", State: "connected", Path: identity.PathTransit, Why: []string{"etcd is unreachable", "gossip fails"}},
		{Name: "slow", State: "connected", Path: identity.PathTransit},
	}, links)}
	var paths []string
	for _, p := range s.Peers {
		paths = append(paths, p.State+": "+p.PathText())
	}
	if want := []string{
		"connected: direct", "not connected: transit", "connected: transit/tcp",
	}; !slices.Equal(paths, want) {
		t.Errorf("peers are %q, want %q", paths, want)
	}
	if why := s.Peers[1].Why; len(why) != 1 || !strings.Contains(why[0], "link is down") ||
		!strings.Contains(why[0], "203.0.113.1:443") {
		t.Errorf("a lost link is explained as %q", why)
	}
	s = statusWithTransit(t, links)
	if len(s.Problems) > 0 || len(s.Degraded) != 2 || !strings.Contains(s.Degraded[0], "node2") ||
		!strings.Contains(s.Degraded[1], "slow uses TCP") {
		t.Errorf("problems %q, degraded %q", s.Problems, s.Degraded)
	}
}

// statusWithTransit returns the problems of the transit links, without those of the peers.
func statusWithTransit(t *testing.T, links *transit.Status) api.Status {
	checks := new(problems.Table)
	checks.RegisterRules(tabletest.New(t), table.NewRefusals())
	s := api.Status{Transit: links}
	checks.Report(&s)
	return s
}
