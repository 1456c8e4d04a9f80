package watch

import (
	"hash/crc32"
	"math"
	"slices"
	"strings"

	"github.com/cilium/statedb"
	discoveryv1 "k8s.io/api/discovery/v1"

	"causeway/clustermesh/table"
	"causeway/k8s/internal/fields"
	"causeway/lb"
)

// replica is an endpoint's part in lb.Service.Unready.
type replica struct {
	// workload and revision are hashes that identify the pod's Deployment and its
	// ReplicaSet. workload may also be notPods or otherPods.
	workload uint32
	revision uint16
	// counted is false for a terminating endpoint.
	counted, ready bool
}

const (
	notPods = iota
	otherPods
)

// A Deployment names its pods DEPLOYMENT-HASH-RANDOM. The API server shortens what
// precedes RANDOM to stay within maxGeneratedName. HASH is a decimal number whose
// digits apimachinery's rand.SafeEncodeString has replaced.
const (
	randomLength       = 5
	maxGeneratedName   = 63
	templateHashDigits = "456789bcdf"
)

// replicaOf goes by the pod's name, because agents watch only their own node's pods.
//
// That recognizes Deployments with names of up to 52 characters. Terminating pods do not count.
func replicaOf(e *discoveryv1.Endpoint, ready bool) replica {
	r := replica{workload: notPods, counted: ready || !fields.Value(e.Conditions.Terminating), ready: ready}
	if e.TargetRef == nil || e.TargetRef.Kind != "Pod" {
		return r
	}
	name := e.TargetRef.Name
	replicaSet, whole := strings.CutSuffix(name[:max(0, len(name)-randomLength)], "-")
	deployment := strings.TrimRight(replicaSet, templateHashDigits)
	r.workload = otherPods
	if strings.HasSuffix(deployment, "-") && (whole || len(name) == maxGeneratedName) {
		r.workload, r.revision = crc32.ChecksumIEEE([]byte(deployment)), uint16(crc32.ChecksumIEEE([]byte(replicaSet)))
	}
	return r
}

// revisionCount counts the endpoints of one revision in one family.
type revisionCount struct {
	workload     uint32
	revision     uint16
	ipv6         bool
	ready, total int
}

// replicaCounts counts the endpoints of a Service.
type replicaCounts []revisionCount

// add adds a slice's endpoints if n is 1, and removes them if n is -1.
func (all replicaCounts) add(s knownSlice, n int) replicaCounts {
	for _, e := range s.endpoints {
		if !e.counted {
			continue
		}
		i := slices.IndexFunc(all, func(c revisionCount) bool {
			return c.workload == e.workload && c.revision == e.revision && c.ipv6 == s.ipv6
		})
		if i < 0 {
			i = len(all)
			all = append(all, revisionCount{workload: e.workload, revision: e.revision, ipv6: s.ipv6})
		}
		all[i].total += n
		if e.ready {
			all[i].ready += n
		}
	}
	return slices.DeleteFunc(all, func(c revisionCount) bool { return c.total == 0 })
}

// unready returns how many pods the Service is short of.
func (all replicaCounts) unready() uint16 {
	return uint16(min(math.MaxUint16, max(all.unreadyIn(false), all.unreadyIn(true))))
}

// unreadyIn expects of a Deployment as many ready pods as its largest ReplicaSet has
// pods. That never exceeds its replicas, whatever its surge. StatefulSets and
// DaemonSets replace one pod at a time, so a single one of theirs does not count.
func (all replicaCounts) unreadyIn(ipv6 bool) (n int) {
	expected := map[uint32]int{}
	ready := map[uint32]int{}
	for _, c := range all {
		if c.ipv6 == ipv6 {
			expected[c.workload] = max(expected[c.workload], c.total)
			ready[c.workload] += c.ready
		}
	}
	for workload, want := range expected {
		if short := want - ready[workload]; short > 1 || (short == 1 && workload != otherPods) {
			n += short
		}
	}
	return n
}

// recount replaces a slice's endpoints in the counts, and updates the rows of its
// Service and of the one that is derived from it.
func (e *endpointSlices) recount(txn statedb.WriteTxn, old, now knownSlice) error {
	name := now.service
	t := e.cfg.Tables
	before := e.replicas[name].unready()
	counts := e.replicas[name].add(old, -1).add(now, 1)
	e.replicas[name] = counts
	if len(counts) == 0 {
		delete(e.replicas, name)
	}
	if counts.unready() == before {
		return nil
	}
	for _, name := range []lb.Name{name, lb.DerivedName(name)} {
		if row, _, ok := t.Services.Get(txn, t.Services.ByKey(e.cfg.Cluster+"/"+name.String())); ok {
			if err := e.services.write(txn, row.Object); err != nil {
				return err
			}
		}
	}
	return nil
}

// write writes a row with its current number of unready pods. A derived Service has
// that of the exported one, because its own slices omit those pods.
func (s *services) write(txn statedb.WriteTxn, row lb.Service) error {
	row.EnvoyPorts = s.envoy.portsOf(&row)
	row.Unready = 0
	if row.CountsUnready() {
		name := row.Name
		if exported, derived := row.DerivedOf(); derived {
			name = exported
		}
		row.Unready = s.endpointSlices.replicas[name].unready()
	}
	if err := copyBackendsFor(txn, &s.cfg, row.Name, row); err != nil {
		return err
	}
	_, err := table.Put(txn, s.cfg.Tables.Services, row, sameService)
	return err
}
