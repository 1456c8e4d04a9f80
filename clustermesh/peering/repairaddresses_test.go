package peering

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/internal/dev/testenv"
	"causeway/internal/scope"
)

func TestConnectRepairsExchangedAddresses(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	east.mustConnect(west)
	before := east.peer("west")

	east.stop()
	west.stop()
	east.endpoint, west.endpoint = west.endpoint, east.endpoint
	east.restart()
	west.restart()

	// A repair needs no --introduce, and keeps the setting.
	events, err := east.connect(west.token(tokens.Options{Isolated: true}), ConnectOptions{Isolated: true})
	if err != nil || !strings.Contains(events.String(), "updating its addresses") {
		t.Fatalf("%v\n%s", err, events)
	}
	if east.peer("west").Isolated || west.peer("east").Isolated || !strings.Contains(events.String(), "keeps introducing") {
		t.Errorf("the repair has changed the introductions, or is silent about them:\n%s", events)
	}
	if after := east.peer("west"); after.Connection() != before.Connection() {
		t.Error("the connection was replaced")
	}
	testenv.Eventually(t, "both clusters have the new addresses", func() bool {
		return slices.Equal(east.peer("west").Endpoints, []string{west.endpoint}) &&
			slices.Equal(west.peer("east").Endpoints, []string{east.endpoint})
	})

	// New addresses are no success unless packets make the round trip.
	west.setVerify(func(context.Context, records.Peer) error { return errors.New("no probe returns") })
	_, err = east.connect(west.token(tokens.Options{}), ConnectOptions{})
	wantError(t, err, "no probe returns")

	// Another CA cannot take over the connection.
	_, err = east.connect(newCluster(t, "west", 2).token(tokens.Options{}), ConnectOptions{})
	wantError(t, err, "another peer called west")
}

func TestPeeringRepairsLostAddresses(t *testing.T) {
	t.Parallel()
	east := newDeclaring(t, "east", 1)
	west := newDeclaring(t, "west", 2)
	declareBoth(east, west)
	converge(t, east, west)

	gone := reservePort(t)
	must(t, east.records.Update(t.Context(), east.peer("west"), func(p *records.Peer) { p.Endpoints = []string{gone} }))

	testenv.Eventually(t, "east finds west at its declared address", func() bool {
		east.round()
		return !slices.Contains(east.peer("west").Endpoints, gone)
	})
}

func TestRepairRejectsAnotherScope(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1)
	west := newCluster(t, "west", 2)
	east.mustConnect(west)
	west.stop()
	west.endpoint = reservePort(t)
	west.restart()

	limited := tokens.Options{Scope: scope.Scope{Import: scope.None()}}
	_, err := east.connect(west.token(limited), ConnectOptions{})
	wantError(t, err, "works again", "run clustermesh peers set-scope east in west")

	// The same advice applies to the connection that is now healthy.
	_, err = east.connect(west.token(limited), ConnectOptions{})
	wantError(t, err, "already connected", "run clustermesh peers set-scope east in west")
}

func TestRepairKeepsOnlyVerifiedTransitAddresses(t *testing.T) {
	n := newInternet(t)
	east := n.add("east", 1, exposed)
	west := n.add("west", 2)
	west.mustConnect(east.cluster)
	before := west.peer("east").Transit.Addresses

	moved := []string{"198.51.100.9:443"}
	east.stop()
	n.mu.Lock()
	east.transit = moved
	east.TransitEndpoints = moved
	n.mu.Unlock()
	east.restart()

	west.setVerify(func(context.Context, records.Peer) error { return errors.New("no probe returns") })
	_, err := west.connect(east.token(tokens.Options{}), ConnectOptions{})
	wantError(t, err, "no probe returns")
	if got := west.peer("east").Transit.Addresses; !slices.Equal(got, before) {
		t.Errorf("after a failure, west dials %q, want %q", got, before)
	}

	west.setVerify(func(context.Context, records.Peer) error { return nil })
	_, err = west.connect(east.token(tokens.Options{}), ConnectOptions{})
	must(t, err)
	if got := west.peer("east").Transit.Addresses; got[0] != moved[0] {
		t.Errorf("after a repair, west dials %q", got)
	}
}
