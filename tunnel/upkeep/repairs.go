package upkeep

import (
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"causeway/internal/problem"
)

// An object is contested once it has been restored contestedThreshold times,
// each within contestedWindow of the last. Its repairs then back off
// exponentially, so that Causeway and the other program do not keep the machine
// busy.
const (
	contestedThreshold = 10
	contestedWindow    = time.Minute
	minRepairBackoff   = time.Second
	maxRepairBackoff   = 30 * time.Second
	// failedRepairDelay is the minimum delay after a failed repair.
	failedRepairDelay = time.Second
)

// RepairHistory tracks external changes to one object.
type RepairHistory struct {
	Kind    string
	count   int       // number of repairs
	first   time.Time // first repair
	last    time.Time // last attempt
	Backoff time.Duration
	err     error // of the last attempt
	// missing means that the last check found it missing.
	missing bool
}

// due reports whether the backoff has elapsed.
func (d *RepairHistory) due(now time.Time) bool { return now.Sub(d.last) >= d.Backoff }

// Record records a repair attempt.
func (d *RepairHistory) Record(err error, now time.Time) {
	if d.Expired(now) {
		d.count = 0
	}
	d.last = now
	d.err = err
	d.Backoff = failedRepairDelay
	if err != nil {
		return
	}
	if d.count == 0 {
		d.first = now
	}
	d.count++
	d.Backoff = 0
	if d.Contested() {
		d.Backoff = min(minRepairBackoff<<min(d.count-contestedThreshold, 10), maxRepairBackoff)
	}
}

// Contested reports whether another program keeps changing the object.
func (d *RepairHistory) Contested() bool { return d.count >= contestedThreshold }

// Advice returns advice for a contested object, to follow its name.
func (d *RepairHistory) Advice() string {
	return fmt.Sprintf("is repeatedly removed or changed by another program, and is restored at most every %s: %s",
		d.Backoff, troubleshootingHint(d.Kind))
}

// Expired reports whether the object has been stable long enough to reset the
// count.
func (d *RepairHistory) Expired(now time.Time) bool {
	return now.Sub(d.last) > contestedWindow+d.Backoff
}

// Repairs counts and rate-limits repairs. It is safe for concurrent use.
type Repairs struct {
	log *slog.Logger
	now func() time.Time

	mu      sync.Mutex
	counts  map[string]uint64
	objects map[string]*RepairHistory
	// round holds the objects restored since the last finish, by kind.
	round map[string][]string
}

func NewRepairs(log *slog.Logger) *Repairs {
	return &Repairs{
		log: log, now: time.Now, counts: map[string]uint64{}, objects: map[string]*RepairHistory{},
		round: map[string][]string{},
	}
}

// Do repairs a missing or modified object, and reports whether it is restored.
// kind is a metric label such as "route", and thing a description such as "the
// route to 10.1.2.0/24". Do backs off if the repair failed recently or other
// software keeps reverting it.
func (r *Repairs) Do(kind, thing string, repair func() error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	d := r.objects[thing]
	if d == nil {
		d = &RepairHistory{Kind: kind}
		r.objects[thing] = d
	}
	now := r.now()
	d.missing = true
	if !d.due(now) {
		return false
	}
	wasContested := d.Contested()
	before := d.err
	err := repair()
	d.Record(err, now)
	switch {
	case err != nil && (before == nil || before.Error() != err.Error()):
		r.log.Error("failed to restore required network state; will retry", "what", thing, "error", err)
	case err == nil && d.Contested() && !wasContested:
		r.log.Warn("another program keeps removing or changing required network state; restoring it less often",
			"what", thing, "times", d.count)
	case err == nil && !wasContested:
		r.round[kind] = append(r.round[kind], thing)
	}
	if err != nil {
		return false
	}
	r.counts[kind]++
	d.missing = false
	return true
}

// Begin starts a round of checks.
func (r *Repairs) Begin() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, d := range r.objects {
		d.missing = false
	}
}

// Finish ends a round of checks. Objects not reported missing are healthy.
func (r *Repairs) Finish() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for kind, things := range r.round {
		r.log.Warn("restored network state that another program removed or changed",
			"what", kind, "number", len(things), "first", things[0])
	}
	clear(r.round)
	now := r.now()
	maps.DeleteFunc(r.objects, func(_ string, d *RepairHistory) bool {
		if !d.missing {
			d.err = nil
		}
		return !d.missing && d.Expired(now)
	})
}

// Counts returns the number of repairs by kind.
func (r *Repairs) Counts() map[string]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.counts)
}

// Problems describes missing and contested objects. Objects of the same kind
// with the same problem share one message.
func (r *Repairs) Problems() (list problem.List) {
	r.mu.Lock()
	defer r.mu.Unlock()
	type fault struct{ kind, text string }
	first := map[fault]string{}
	more := map[fault]int{}
	for _, thing := range slices.Sorted(maps.Keys(r.objects)) {
		d := r.objects[thing]
		t := fault{kind: d.Kind}
		switch {
		case d.err != nil:
			t.text = fmt.Sprintf("is missing and cannot be restored: %v", d.err)
		case d.Contested() && !d.Expired(r.now()):
			t.text = d.Advice()
		default:
			continue
		}
		if first[t] == "" {
			first[t] = thing
		} else {
			more[t]++
		}
	}

	for t, thing := range first {
		named := thing
		if n := more[t]; n > 0 {
			named += fmt.Sprintf(" (and %d more)", n)
		}
		list = append(list, problem.New(problem.Datapath, "%s %s", named, t.text).About(problem.Object, thing))
	}
	return list.Sorted()
}

// troubleshootingHint returns advice on finding the program that removes
// objects of a kind.
func troubleshootingHint(kind string) string {
	switch kind {
	case "sysctl":
		return "look for the setting in /etc/sysctl.conf and /etc/sysctl.d, and for tools that override it"
	case "firewall":
		return "\"nft monitor\" shows when it happens"
	case "link", "device", "address":
		return "\"ip monitor link address\" shows when it happens; configure systemd-networkd, " +
			"NetworkManager or other network tools to ignore it"
	}
	return "\"ip monitor route rule\" shows when it happens; configure NetworkManager or other network tools to ignore it"
}

func Later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
