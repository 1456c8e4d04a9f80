package native

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/datapath"
)

const (
	// threshold is the number of rounds in a row that change a state. As many losses
	// also end the lease.
	threshold = 3
	// A path that has failed is held down, because each failure stalls traffic. The
	// time doubles with each, unless the path had been up for stableTime.
	firstHoldDown   = 5 * time.Second
	longestHoldDown = 2 * time.Minute
	stableTime      = 5 * time.Minute
)

var probeNames = [...]string{datapath.NativeUDP: "full-size UDP", datapath.NativeTCP: "TCP", datapath.NativeICMP: "ICMP"}

// path is the state of the native path to a node, in one IP family.
type path struct {
	// answered is when the last answered probe of each carrier was sent, and lost counts
	// the rounds since.
	answered [len(probeNames)]time.Time
	lost     [len(probeNames)]int
	// clean counts the rounds since the last loss.
	clean int
	flows flowProbes
	// filteredBack is set while a flow probe of the other node fails.
	filteredBack bool

	up       bool
	changed  time.Time
	holdDown time.Duration
}

// evaluate accounts for the round that began at sent, and reports whether the path has
// just failed.
func (p *path) evaluate(sent, now time.Time) (failed bool) {
	p.clean++
	for i, answered := range p.answered {
		if answered.Before(sent) {
			p.lost[i]++
			p.clean = 0
		} else {
			p.lost[i] = 0
		}
	}
	p.flows.endRound()
	filtered := p.flows.failed() != nil || p.filteredBack
	if filtered {
		p.clean = 0
	}
	switch age := now.Sub(p.changed); {
	case !p.up && p.clean >= threshold && age >= p.holdDown:
		p.up = true
		p.changed = now
	case p.up && (filtered || slices.Max(p.lost[:]) >= threshold):
		if age >= stableTime {
			p.holdDown = 0
		}
		p.up = false
		p.changed = now
		p.holdDown = min(max(2*p.holdDown, firstHoldDown), longestHoldDown)
		return true
	}
	return false
}

// expires returns the end of the lease, or zero. acked is when the last acknowledged
// hello was sent.
func (p *path) expires(acked time.Time) time.Time {
	if !p.up {
		return time.Time{}
	}
	return slices.MinFunc(append(p.answered[:], acked), time.Time.Compare).Add(datapath.NativeLease)
}

// reason says why a path is down.
func (p *path) reason() string {
	var lost []string
	for i, n := range p.lost {
		if n >= threshold {
			lost = append(lost, probeNames[i])
		}
	}
	switch flow := p.flows.failed(); {
	case len(lost) == len(probeNames):
		return "probes between pod IPs get no response"
	case len(lost) > 0:
		return strings.Join(lost, " and ") + " probes between pod IPs get no response"
	case flow != nil && flow.pod.IsValid():
		return fmt.Sprintf("probes to its pod IP %s get no response, but those to other IPs do", flow.pod)
	case flow != nil && flow.Port == 0:
		return fmt.Sprintf("UDP probes from %s get no response, but those from other sources do", flow.Source)
	case flow != nil && flow.carrier == datapath.NativeTCP:
		return fmt.Sprintf("probes to TCP port %d from %s get no response", flow.Port, flow.Source)
	case flow != nil:
		return fmt.Sprintf("probes to UDP port %d from %s get no response", flow.Port, flow.Source)
	case p.filteredBack:
		return "some of its probes get no response; its status names them"
	case p.holdDown > 0:
		return "held down after a failure"
	}
	return "probing"
}
