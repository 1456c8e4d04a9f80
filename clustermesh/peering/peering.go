// Package peering runs the operations between clusters: connect and disconnect, merges
// of meshes, path changes, and the rotation of keys and certificates. It serves the other
// side of each on the peering port. Start with [Service.Connect], which follows
// docs/develop/walks/connection.md.
//
// A [Service] has one of three roles (role.go). With shared credentials, every
// agent has the CA key and does all the work itself. With node credentials, only
// a [Holder] has the key. An agent then passes the API's connections through to
// it, and serves only node-local requests. The transport is in package nodelink.
//
// The data and the rules are in the packages below this one. Package records defines a
// peer's record, and package peerstore writes it.
package peering

import (
	"time"

	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/ports"
)

// DefaultPort is the default TCP port of the peering API on every node.
const DefaultPort = ports.Peering

// Report is an agent's view of a peer connection, sent to the peer for display.
type Report struct {
	At time.Time // by the reporting node's clock
	// Node identifies the reporting node and its cluster.
	Node identity.NodeName
	// Problems lists the connection problems that the node sees, one sentence
	// each.
	Problems []string
	// Code is the agent API's code for the first of Problems, if it has one.
	Code string
	// RTT is the round-trip time of the latest probe between the two pod
	// networks, or 0 if there was no recent response. Last is the time since
	// that response, and Loss is the percentage of recent probes lost. MTU is
	// the path MTU for pod packets.
	RTT  time.Duration
	Last time.Duration
	Loss float64
	MTU  int
	// State is the requesting cluster's state in the reporting cluster's
	// records.
	State records.State
	// GossipKeys has the fingerprints of the node's gossip keys, primary key first.
	GossipKeys []string
	// Transport is the current transport to a transit peer. It is not sent to
	// the peer.
	Transport string
}

// CheckEndpoints validates a list of host:port that is advertised to peers.
func CheckEndpoints(endpoints []string) error { return hostport.CheckOptional(endpoints) }
