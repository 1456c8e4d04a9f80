package balance

import "causeway/lb"

// dropExcluded removes the previous agent's targets in the clusters that a route
// excludes. A partial feed would never prune them.
func (t *Table) dropExcluded(r *lb.Route, touched map[*Port]struct{}) {
	if r.Excluded == "" {
		return
	}
	for _, target := range t.services[r.Port].targets {
		if target.generation != t.generation && r.Excluded.Has(target.value.ClusterID) {
			t.dropTarget(target.value.TargetKey, touched)
		}
	}
}
