package services

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cilium/statedb"
	"golang.org/x/time/rate"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/k8s/servicerow"
	"causeway/k8s/watch"
	"causeway/lb"
)

// FindingGrace is how long a service problem must persist before it is reported.
// It hides transient problems during rollouts and cluster-by-cluster changes.
const FindingGrace = 5 * time.Second

// A Service that keeps losing its backends gets Events for outageBurst outages, and then for
// one per outageInterval. An outage that lasts is always reported in the end.
const (
	outageBurst    = 3
	outageInterval = 10 * time.Minute
)

// Findings reports cross-cluster problems as Events on this cluster's Services.
// It runs on one elected agent per cluster, and a new leader reports outstanding
// problems again. The cost of a row change is proportional to the size of its
// service.
type Findings struct {
	Tables *table.Tables
	View   func(statedb.ReadTxn, lb.Name) lb.ServiceView
	Tell   func(service lb.Name, kind watch.EventKind, reason, message string)
	Grace  time.Duration

	// active holds the current problems, by service and reason. unreported
	// holds those that have not been reported yet.
	active     map[lb.Name]map[string]*serviceProblem
	unreported map[*serviceProblem]lb.Name
	// outages limits the Events of each Service that has had no healthy backend.
	outages map[lb.Name]*rate.Limiter
}

// serviceProblem is a problem with a service.
type serviceProblem struct {
	reason, message string
	since           time.Time
	// reported is true once the problem has been reported, even with another
	// message.
	reported bool
}

// Run watches the tables until ctx is done.
func (f *Findings) Run(ctx context.Context) error {
	f.active, f.unreported = map[lb.Name]map[string]*serviceProblem{}, map[*serviceProblem]lb.Name{}
	f.outages = map[lb.Name]*rate.Limiter{}
	dirty := map[lb.Name]struct{}{}
	relabeled := false
	follow := table.NewFollow(f.Tables,
		table.Each(f.Tables.Services, func(_ statedb.ReadTxn, s lb.Service, _ bool) error {
			dirty[s.Name] = struct{}{}
			return nil
		}),
		table.Each(f.Tables.Targets, func(_ statedb.ReadTxn, t lb.Target, _ bool) error {
			dirty[t.Port.Service] = struct{}{}
			return nil
		}),
		table.Each(f.Tables.RoutedPorts, func(_ statedb.ReadTxn, p lb.RoutedPort, _ bool) error {
			dirty[p.Port.Service] = struct{}{}
			return nil
		}),
		// A peer or a label may be what an annotation was missing.
		table.Each(f.Tables.Peers, func(statedb.ReadTxn, table.Peer, bool) error {
			relabeled = true
			return nil
		}),
		table.Each(f.Tables.Nodes, func(_ statedb.ReadTxn, n identity.Node, _ bool) error {
			relabeled = relabeled || n.Local
			return nil
		}),
	)
	return follow.Run(ctx, func(read statedb.ReadTxn) (wakeAt time.Time, err error) {
		if relabeled {
			for s := range f.Tables.Services.Objects(read) {
				if len(s.Annotations) > 1 { // More than "global"
					dirty[s.Name] = struct{}{}
				}
			}
			relabeled = false
		}

		now := time.Now()
		for name := range dirty {
			f.update(read, name, now)
		}
		clear(dirty)
		return f.reportDue(now), nil
	})
}

// update updates a service's problems.
func (f *Findings) update(read statedb.ReadTxn, name lb.Name, now time.Time) {
	view := f.View(read, name)
	resolved := lb.Resolve(view, nil) // no guard: node-specific problems are in each node's status
	for i, r := range resolved.Refused {
		if real := f.Tables.RealAddress(read, r.Cluster, r.Address); real.IsValid() {
			resolved.Refused[i].Reason += fmt.Sprintf(" (%s is the alias of %s's %s)",
				r.Address, r.Cluster, real)
		}
	}

	var problems []string
	for _, p := range resolved.Problems {
		if p.Cluster == view.Self {
			problems = append(problems, p.Reason)
		}
	}

	mistakes := MistakeFinder(f.Tables, read, identity.NodeName{Cluster: view.Self, Node: view.Node})(view.Declared)
	messages := map[string]string{
		servicerow.ReasonMisconfigured:    strings.Join(messagesOf(mistakes), "; "),
		servicerow.ReasonNoHealthyBackend: lb.NoHealthyBackend(view, f.Tables.EachTargetOf(read, name)),
		servicerow.ReasonConflict:         strings.Join(lb.Conflicts(view, resolved.Refused), "; "),
		servicerow.ReasonUnsupported:      strings.Join(problems, "; "),
	}
	if own := view.Of(view.Self); own != nil {
		if _, derived := own.DerivedOf(); derived { // its ServiceExport's conditions report these
			messages[servicerow.ReasonConflict], messages[servicerow.ReasonUnsupported] = "", ""
		}
	}

	declared := slices.ContainsFunc(view.Declared, func(s lb.Service) bool {
		return s.Cluster == view.Self && s.Global
	})
	if !declared {
		delete(f.outages, name)
	}

	for reason, message := range messages {
		old := f.active[name][reason]
		switch {
		case message == "" && old != nil:
			f.resolve(name, old, declared)
		case message != "" && old == nil:
			if f.active[name] == nil {
				f.active[name] = map[string]*serviceProblem{}
			}
			found := &serviceProblem{reason: reason, message: message, since: now}
			f.active[name][reason] = found
			f.unreported[found] = name
		case message != "" && old.message != message:
			old.message = message
			f.unreported[old] = name
		}
	}
}

// resolve removes a resolved problem, and reports a recovery if needed.
func (f *Findings) resolve(name lb.Name, old *serviceProblem, declared bool) {
	delete(f.unreported, old)
	delete(f.active[name], old.reason)
	if len(f.active[name]) == 0 {
		delete(f.active, name)
	}
	if old.reported && old.reason == servicerow.ReasonNoHealthyBackend && declared {
		f.Tell(name, watch.EventNormal, servicerow.ReasonHealthyBackend,
			"a healthy backend is available again; there had been none since "+formatTime(old.since))
	}
}

// reportDue reports the problems that have lasted for Grace. It returns when the
// next one is due, or the zero time.
func (f *Findings) reportDue(now time.Time) (next time.Time) {
	for found, name := range f.unreported {
		due := found.since.Add(f.Grace)
		if found.reason == servicerow.ReasonNoHealthyBackend && !found.reported && !due.After(now) && !f.allowOutage(name, now) {
			due = now.Add(time.Minute)
		}
		if due.After(now) {
			if next.IsZero() || due.Before(next) {
				next = due
			}
			continue
		}
		message := found.message
		if found.reason == servicerow.ReasonNoHealthyBackend { // the time makes each outage a separate Event
			message = fmt.Sprintf("%s since %s", message, formatTime(found.since))
		}
		f.Tell(name, watch.EventWarning, found.reason, message)
		found.reported = true
		delete(f.unreported, found)
	}
	return next
}

func (f *Findings) allowOutage(name lb.Name, now time.Time) bool {
	if f.outages[name] == nil {
		f.outages[name] = rate.NewLimiter(rate.Every(outageInterval), outageBurst)
	}
	return f.outages[name].AllowN(now, 1)
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }
