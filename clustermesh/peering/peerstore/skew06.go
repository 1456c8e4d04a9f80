package peerstore

import "causeway/clustermesh/peering/records"

// doubts06 returns Doubted for a new record. A peer's word counts only where both clusters have
// one owner, who shows that by allowing introductions. A renewal changes nothing.
func (t Terms) doubts06(p *records.Peer) bool {
	if records.IsAfter06(p.Cluster.Version) {
		return false
	}
	if old := t.Earlier.Record; t.renews() && old.Authority == p.Authority {
		return old.Limits06()
	}
	return p.Isolated
}
