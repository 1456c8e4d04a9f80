package services

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/k8s"
	"causeway/lb"
)

// FindingGrace is how long a service problem must persist before it is reported.
// It hides transient problems during rollouts and cluster-by-cluster changes.
const FindingGrace = 5 * time.Second

// Findings reports cross-cluster problems as Events on this cluster's Services.
// It runs on one elected agent per cluster, and a new leader reports outstanding
// problems again. The cost of a row change is proportional to the size of its
// service.
type Findings struct {
	Tables *table.Tables
	View   func(statedb.ReadTxn, lb.Name) lb.ServiceView
	Tell   func(service lb.Name, kind k8s.EventKind, reason, message string)
	Grace  time.Duration

	// standing holds the current problems, by service and reason. due holds
	// those that have not been reported yet.
	standing map[lb.Name]map[string]*finding
	due      map[*finding]lb.Name
}

// finding is a problem with a service.
type finding struct {
	reason, message string
	since           time.Time
	// told is true once the problem has been reported, even with another
	// message.
	told bool
}

// Run watches the tables until ctx is done.
func (f *Findings) Run(ctx context.Context) error {
	f.standing, f.due = map[lb.Name]map[string]*finding{}, map[*finding]lb.Name{}
	dirty := map[lb.Name]struct{}{}
	follow := table.NewFollow(f.Tables,
		table.Each(f.Tables.Services, func(_ statedb.ReadTxn, s lb.Service, _ bool) error {
			dirty[s.Name] = struct{}{}
			return nil
		}),
		table.Each(f.Tables.Targets, func(_ statedb.ReadTxn, t lb.Target, _ bool) error {
			dirty[t.Port.Service] = struct{}{}
			return nil
		}),
	)
	return follow.Run(ctx, func(read statedb.ReadTxn) (again time.Time, err error) {
		now := time.Now()
		for name := range dirty {
			f.look(read, name, now)
		}
		clear(dirty)
		return f.tellDue(now), nil
	})
}

// look updates a service's problems.
func (f *Findings) look(read statedb.ReadTxn, name lb.Name, now time.Time) {
	view := f.View(read, name)
	resolved := lb.Resolve(view, nil) // no guard: node-specific problems are in each node's status
	for i, r := range resolved.Refused {
		if real := f.Tables.RealAddress(read, r.Cluster, r.Address); real.IsValid() {
			resolved.Refused[i].Reason += fmt.Sprintf(" (%s is the alias of %s's %s)", r.Address, r.Cluster, real)
		}
	}
	var problems []string
	for _, p := range resolved.Problems {
		if p.Cluster == view.Self {
			problems = append(problems, p.Reason)
		}
	}
	wrong := map[string]string{
		k8s.ReasonNoHealthyBackend: lb.NoHealthyBackend(view, f.Tables.EachTargetOf(read, name)),
		k8s.ReasonConflict:         strings.Join(lb.Conflicts(view, resolved.Refused), "; "),
		k8s.ReasonUnsupported:      strings.Join(problems, "; "),
	}
	if own := view.Of(view.Self); own != nil {
		if _, derived := own.DerivedOf(); derived { // its ServiceExport's conditions report these
			wrong[k8s.ReasonConflict], wrong[k8s.ReasonUnsupported] = "", ""
		}
	}
	declared := slices.ContainsFunc(view.Declared, func(s lb.Service) bool {
		return s.Cluster == view.Self && s.Global
	})
	for reason, message := range wrong {
		old := f.standing[name][reason]
		switch {
		case message == "" && old != nil:
			f.over(name, old, declared)
		case message != "" && old == nil:
			if f.standing[name] == nil {
				f.standing[name] = map[string]*finding{}
			}
			found := &finding{reason: reason, message: message, since: now}
			f.standing[name][reason], f.due[found] = found, name
		case message != "" && old.message != message:
			old.message = message
			f.due[old] = name
		}
	}
}

// over removes a resolved problem, and reports a recovery if needed.
func (f *Findings) over(name lb.Name, old *finding, declared bool) {
	delete(f.due, old)
	delete(f.standing[name], old.reason)
	if len(f.standing[name]) == 0 {
		delete(f.standing, name)
	}
	if old.told && old.reason == k8s.ReasonNoHealthyBackend && declared {
		f.Tell(name, k8s.EventNormal, k8s.ReasonHealthyBackend,
			"a healthy backend is available again; there had been none since "+moment(old.since))
	}
}

// tellDue reports the problems that have lasted for Grace. It returns when the
// next one is due, or the zero time.
func (f *Findings) tellDue(now time.Time) (next time.Time) {
	for found, name := range f.due {
		if due := found.since.Add(f.Grace); due.After(now) {
			if next.IsZero() || due.Before(next) {
				next = due
			}
			continue
		}
		message := found.message
		if found.reason == k8s.ReasonNoHealthyBackend { // the time makes each outage a separate Event
			message = fmt.Sprintf("%s since %s", message, moment(found.since))
		}
		f.Tell(name, k8s.EventWarning, found.reason, message)
		found.told = true
		delete(f.due, found)
	}
	return next
}

func moment(t time.Time) string { return t.UTC().Format(time.RFC3339) }
