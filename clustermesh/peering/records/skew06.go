package records

import "causeway/internal/version"

// Limits06 reports whether the nodes' own servers are closed to the peer's nodes of 0.6.0 too.
// Those can reach them only through the tunnel, past the network's firewalls, and any node can
// claim that version.
func (p *Peer) Limits06() bool { return p.Doubted || IsAfter06(p.Cluster.Version) }

func IsAfter06(v string) bool { return version.IsSupported(v) && !version.IsPrevious(v) }
