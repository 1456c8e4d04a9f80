package gossip

import (
	"math/rand/v2"
	"reflect"
	"slices"
	"time"

	"causeway/identity"
)

// UnreachableNodes lists the nodes of one cluster that a node's own probes do not
// reach, although gossip does not accuse them. It is only displayed.
type UnreachableNodes struct {
	Cluster string `cbor:"1,keyasint"`
	// Count is the number of nodes, and Nodes names the first few.
	Count int      `cbor:"2,keyasint"`
	Nodes []string `cbor:"3,keyasint,omitempty"`
	// Since is the first failure in Unix seconds, by the reporter's clock.
	Since int64 `cbor:"4,keyasint"`
}

// MaxReporters is the number of a cluster's nodes that report at a time. The
// others stay silent, so that an outage does not cause an update from each.
const MaxReporters = 16

const (
	// A report has up to reportedClusters entries with up to reportedNodes names
	// each. reportedBytes limits all node names, to keep the facts in one packet.
	reportedClusters = 4
	reportedNodes    = 5
	reportedBytes    = 256
	maxClusterName   = 63
	// A new report waits for reportDelay, since gossip may be about to accuse the
	// nodes. It also waits for up to reportSpread per node of the cluster, to see
	// the others' reports first.
	reportDelay  = 2 * time.Second
	reportSpread = 10 * time.Millisecond
)

// outageReports publishes this node's report, and reads those of the others.
type outageReports struct {
	cfg      *Config
	dir      *directory
	pools    *poolSet
	facts    *factStore
	verdicts *verdictStore

	// entries is this node's report, which is not published before due.
	entries []UnreachableNodes
	due     time.Time
}

// SetUnreachable replaces this node's report to the rest of its cluster. A new
// report is delayed, and changes are published about once per second. An empty
// list withdraws it at once.
func (g *Gossip) SetUnreachable(entries []UnreachableNodes) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	if len(g.outages.entries) == 0 {
		g.outages.delay(now)
	}
	g.outages.entries = limitReport(entries)
	if len(entries) == 0 && len(g.facts.own.Unreachable) > 0 {
		g.facts.own.Unreachable = nil
		g.facts.publish(now)
		g.wake()
	}
}

func (r *outageReports) delay(now time.Time) {
	r.due = now.Add(reportDelay + rand.N(reportSpread*time.Duration(len(r.dir.local)+1)))
}

// refresh copies the pending report to the facts if it is due.
func (r *outageReports) refresh(now time.Time) {
	own := &r.facts.own
	switch {
	case now.Before(r.due), reflect.DeepEqual(own.Unreachable, r.entries):
	case len(own.Unreachable) == 0 && len(r.others()) >= MaxReporters:
		r.delay(now)
	default:
		own.Unreachable = r.entries
	}
}

// others returns the reports of the cluster's other live nodes.
func (r *outageReports) others() map[identity.NodeName][]UnreachableNodes {
	all := map[identity.NodeName][]UnreachableNodes{}
	for _, name := range r.pools.live() {
		entries := r.facts.byNode[name].Unreachable
		if len(entries) == 0 || name == r.cfg.Self || r.verdicts.stateOf(name) != identity.NodeAlive {
			continue
		}
		entries = slices.DeleteFunc(limitReport(entries), func(u UnreachableNodes) bool {
			return !r.dir.inMesh(u.Cluster)
		})
		if len(entries) > 0 {
			all[name] = entries
		}
	}
	return all
}

// limitReport returns a copy within the limits. An oversized report is cut and not
// rejected, since the same facts carry votes and drains.
func limitReport(entries []UnreachableNodes) (limited []UnreachableNodes) {
	room := reportedBytes
	for _, u := range entries[:min(len(entries), reportedClusters)] {
		if u.Count <= 0 || len(u.Cluster) > maxClusterName {
			continue
		}
		names := u.Nodes[:min(len(u.Nodes), u.Count, reportedNodes)]
		u.Nodes = nil
		for _, name := range names {
			if len(name) <= room {
				u.Nodes = append(u.Nodes, name)
				room -= len(name)
			}
		}
		limited = append(limited, u)
	}
	return limited
}
