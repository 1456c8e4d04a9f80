package peerapi

import (
	"strings"
	"testing"

	"causeway/identity"
	"causeway/observe/api"
	"causeway/tunnel/transit"
)

func TestPeerBehindAHubInStatus(t *testing.T) {
	links := &transit.Status{Running: true, Peers: []transit.PeerStatus{
		{Cluster: "north", Hub: "east", HubState: transit.HubUp, Up: true, Transport: transit.TCP, Reason: transit.ReasonHub},
		{Cluster: "south", Hub: "east", HubState: transit.HubDenied, Error: "the hub east does not relay for south"},
	}}
	s := api.Status{Transit: links, Peers: withTransit([]api.Peer{
		{Name: "north", State: "connected", Path: identity.PathTransit},
		{Name: "south", State: "connected", Path: identity.PathTransit},
	}, links)}
	if north := s.Peers[0]; north.State != "connected" || north.PathText() != "hub/east" {
		t.Errorf("north is %s on %s", north.State, north.PathText())
	}
	if south := s.Peers[1]; south.State != "not connected" || !strings.Contains(south.Why[0], "does not relay") {
		t.Errorf("south is %s: %q", south.State, south.Why)
	}
	// The connections with the hub report their own transports.
	s = statusWithTransit(t, links)
	if len(s.Problems)+len(s.Degraded) > 0 {
		t.Errorf("problems %q, degraded %q", s.Problems, s.Degraded)
	}
}
