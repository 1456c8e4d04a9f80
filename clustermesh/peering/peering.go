// Package peering runs the operations between clusters: connect and disconnect, merges
// of meshes, path changes, and the rotation of keys and certificates. It serves the other
// side of each on the peering port. Start with [Service.Connect], which follows
// docs/develop/peering.md#connecting-clusters.
//
// A [Service] has one of three roles (role.go). With shared credentials, every
// agent has the CA key and does all the work itself. With node credentials, only
// a [Holder] has the key. An agent then passes the API's connections through to
// it, and serves only node-local requests. The transport is in package nodelink.
//
// Each operation has the files that begin with its name: connect, disconnect, merge,
// introduce, setpath, and key for the gossip keys. A connect also uses findpath.go and
// aliases.go, and joinserver.go is the issuer's side of it. The files that begin with
// reconciler connect the peers that a Peering resource declares, after the handshake in
// pairing.go. Those that begin with decisions keep scopes and disconnects through a loss
// of etcd. revokenode.go replaces the credentials that a revoked node had.
//
// The data, the rules and the parts that need no Service are in the packages below this
// one. Package records defines a peer's record, and package peerstore writes it.
package peering

import (
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/internal/ports"
)

// DefaultPort is the default TCP port of the peering API on every node.
const DefaultPort = ports.Peering

// CheckEndpoints validates a list of host:port that is advertised to peers.
func CheckEndpoints(endpoints []string) error { return hostport.CheckOptional(endpoints) }
