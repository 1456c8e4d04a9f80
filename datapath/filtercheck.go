package datapath

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"

	"causeway/internal/problem"
)

// Without tcx, other software can remove or preempt a device's filters. Cilium,
// for example, removes every filter from a device that it releases, including
// ours. So they are checked periodically.

// filterCheckInterval is the time between checks. One costs about 20 µs per pod.
const filterCheckInterval = 2 * time.Second

// filter is a tc filter that must stay attached.
type filter struct {
	ifindex int
	at      hook
	prog    *ebpf.Program
}

// KeepFilters restores tc filters that other software removes or preempts,
// until ctx is canceled. Call it in the same network namespace as [Load]. With
// tcx there are no filters to restore. It also follows new child cgroups; see
// [Config.ChildCgroups].
func (d *Datapath) KeepFilters(ctx context.Context) error {
	for {
		d.attacher.restoreFilters(func(link, neighbour string) {
			d.log.Warn("reattached a BPF program that another program removed or displaced",
				"link", link, "neighbour", neighbour)
		})
		d.sockets.refresh()
		select {
		case <-time.After(filterCheckInterval):
		case <-ctx.Done():
			return nil
		}
	}
}

// Problems describes foreign tc filters that keep packets from reaching ours,
// cgroups without the socket programs, a lack of NAT ports, a failed upkeep of the
// connection tables, and why Config.Masquerade has no effect.
func (d *Datapath) Problems() problem.List {
	others := slices.Concat(d.sockets.problems.Problems(), d.portProblems(), d.conns.problems())
	if reason := d.masqueradeOff.Load(); reason != nil {
		others = append(others, problem.New(problem.Datapath, masqueradeIsOff+"%s", *reason))
	}

	d.attacher.mu.Lock()
	defer d.attacher.mu.Unlock()
	var filters problem.List
	for name, detail := range d.attacher.problems {
		filters = append(filters, problem.New(problem.Datapath, "%s", detail).About(problem.Object, name))
	}
	return append(filters.Sorted(), others...)
}

// setFilter installs a filter and records it for restoreFilters.
func (a *attacher) setFilter(name string, f filter) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.filters[name] = f

	// One such interface must not keep the agent from serving the others.
	err := setFilter(name, f.ifindex, f.at, f.prog)
	if errors.Is(err, errIngressQdisc) {
		a.problems[name] = missingFilter(f.ifindex, err)
		return nil
	}
	return err
}

func missingFilter(ifindex int, cause error) string {
	return fmt.Sprintf("Causeway's BPF program on interface %d may be missing or not first: %v",
		ifindex, cause)
}

// removeFilter removes our filter from a device and stops restoring it.
func (a *attacher) removeFilter(name string, ifindex int, at hook) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.forget(name)
	return removeFilter(name, ifindex, at)
}

// forget stops restoring a filter. The caller holds mu.
func (a *attacher) forget(name string) {
	delete(a.filters, name)
	delete(a.problems, name)
}

// restoreFilters checks all filters once. For each one that it reinstalls, it
// calls restored with the interface name and a description of the filter that
// preempted ours, or "".
func (a *attacher) restoreFilters(restored func(link, neighbour string)) {
	a.mu.Lock()
	names := slices.Sorted(maps.Keys(a.filters))
	a.mu.Unlock()
	for _, name := range names {
		a.restoreFilter(name, restored)
	}
}

func (a *attacher) restoreFilter(name string, restored func(link, neighbour string)) {
	a.mu.Lock()
	defer a.mu.Unlock()

	f, ok := a.filters[name]
	if !ok { // removed concurrently
		return
	}

	filters, err := listFilters(f.ifindex, f.at)
	there, before := locateFilter(name, filters)
	if err == nil && there && before == nil {
		delete(a.problems, name)
		return
	}

	link, linkErr := netlink.LinkByIndex(f.ifindex)
	if isLinkNotFound(linkErr) {
		a.forget(name)
		return
	}

	if err == nil {
		err = linkErr
	}

	if late := there && before != nil && choosePosition(name, filters).priority != filterPriority; err == nil && !late {
		if err = setFilter(name, f.ifindex, f.at, f.prog); err == nil {
			restored(link.Attrs().Name, filterOwner(before))
			filters, err = listFilters(f.ifindex, f.at)
			_, before = locateFilter(name, filters)
		}
	}

	switch {
	case err != nil:
		a.problems[name] = missingFilter(f.ifindex, err)
	case before != nil:
		a.problems[name] = fmt.Sprintf("on interface %s, %s runs before Causeway's BPF program and can hide packets "+
			"from it: give it a priority of %d or more",
			link.Attrs().Name, filterOwner(before), choosePosition(name, nil).priority+1)
	default:
		delete(a.problems, name)
	}
}

// locateFilter reports whether the named filter exists, and returns the first
// foreign filter ahead of it.
func locateFilter(name string, filters []netlink.Filter) (there bool, before netlink.Filter) {
	for _, f := range filters {
		if isNamed(f, name) {
			return true, before
		}
		if before == nil && !isOurs(f) {
			before = f
		}
	}
	return false, before
}

// filterOwner describes a foreign filter for messages.
func filterOwner(f netlink.Filter) string {
	if f == nil {
		return ""
	}
	bpf, ok := f.(*netlink.BpfFilter)
	switch {
	case !ok:
		return fmt.Sprintf("a filter of kind %s and priority %d", f.Type(), f.Attrs().Priority)
	case strings.HasPrefix(bpf.Name, "cil_"):
		return "Cilium's filter " + bpf.Name
	}
	return "the filter " + bpf.Name
}
