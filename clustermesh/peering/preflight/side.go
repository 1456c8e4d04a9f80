// Package preflight decides whether two clusters can connect, and on which paths. It
// does no I/O.
//
// Each cluster describes itself in a [Side], which [ParseSide] validates on arrival.
// [Conflicts] compares two of them, and [CandidatePaths] lists the paths to try.
package preflight

import (
	"net/netip"
	"slices"
	"time"

	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/identity/pki"
)

// Protocol is the peering API version. Clusters with different versions reject
// each other.
const Protocol = 1

// Side is a cluster's description of itself during a connect. Both clusters
// check the two sides for conflicts before anything is written.
type Side struct {
	Protocol     uint32
	Mesh         string
	Info         identity.ClusterInfo
	Peers        []KnownPeer
	Authority    pki.Fingerprint
	AuthorityPEM []byte // CA certificate
	Store        []string
	Endpoints    []string
	Ring         []byte   // the SHA-256 of the first gossip key
	Requires     []string // capabilities
	// Restricted is as in the message Side.
	Restricted bool
	Exposure   Exposure
	// StoreNames is set by [Side.On].
	StoreNames []string
	// Path and leads are a joiner's, and as in the message Side.
	Path  records.PathChoice
	Leads bool
	// MergeID is a joiner's, and as in the message Side.
	MergeID string
	// Hub is that of the token. It is not sent: each cluster sets it on both sides.
	Hub string
}

// KnownPeer is a cluster for which a side has a peer record.
type KnownPeer struct {
	Info        identity.ClusterInfo
	State       records.State
	Since       time.Time
	Replaceable bool
	Introduced  bool // it may be introduced
	Authority   pki.Fingerprint
	ByTransit   bool
	Hub         string // known only on the side that has the record
	Declared    bool
	// AliasIDs has the alias IDs in the record, or zeros. Only the side that has the
	// record knows them. info has the peer's real ID.
	AliasIDs  [2]identity.ClusterID
	Endpoints []string // known only on the side that has the record, and only on the direct path
}

func (s Side) Peer(name string) (KnownPeer, bool) {
	i := slices.IndexFunc(s.Peers, func(k KnownPeer) bool { return k.Info.Name == name })
	if i < 0 {
		return KnownPeer{}, false
	}
	return s.Peers[i], true
}

// Others returns a side's own cluster followed by its peers, except for than
// and those that have left.
func (s Side) Others(than Side) []identity.ClusterInfo {
	all := []identity.ClusterInfo{s.Info}
	for _, k := range s.Peers {
		if k.State != records.Left && k.Info.Name != than.Info.Name {
			all = append(all, k.Info)
		}
	}
	return all
}

// HasPeer reports whether a side is, or is being, connected with a cluster.
func (s Side) HasPeer(k KnownPeer) bool {
	own, found := s.Peer(k.Info.Name)
	return found && !own.Replaceable && own.Authority == k.Authority
}

// Circle returns a side's own cluster and the peers that it introduces.
func (s Side) Circle() []KnownPeer {
	all := []KnownPeer{{Info: s.Info, Authority: s.Authority, State: records.Connected, Introduced: true}}
	for _, k := range s.Peers {
		if k.Introduced && !k.Replaceable {
			all = append(all, k)
		}
	}
	return all
}

// Networks returns the networks known to be in use around a cluster: its
// machines' addresses, and the CIDRs of its peers, which may be connected next.
func (s Side) Networks() (all []addressplan.Network) {
	for _, a := range hostport.IPs(slices.Concat(s.Store, s.Endpoints, s.Exposure.PublicStore,
		s.Exposure.PublicEndpoints, s.Exposure.Transit)) {
		all = append(all, addressplan.Network{
			Range: netip.PrefixFrom(a, a.BitLen()), Use: "cluster " + s.Info.Name + " is reachable at this address",
		})
	}
	for _, k := range s.Peers {
		for _, r := range k.Info.Ranges() {
			all = append(all, addressplan.Network{Range: r, Use: "cluster " + k.Info.Name + " uses it"})
		}
	}
	return all
}

func (k KnownPeer) disconnectCommand() string {
	return records.DisconnectCommand(k.Info.Name, k.Declared)
}
