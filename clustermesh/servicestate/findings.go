package servicestate

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"causeway/internal/codec"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb"
)

// maxFindings bounds the Services in a node's report. The worst states are kept.
const maxFindings = 1000

// findings has the Services for which a node's proxies avoid a cluster, by NAMESPACE/NAME.
//
// While such a node's agent is down, the state is unknown, unless another node reports the
// failover. If the requests end during a failover, it is unknown until requests succeed, or for 10
// minutes, after which the ready backends decide.
type findings map[string]State

// noteFinding updates this node's finding for a Service. It needs p.mu.
func (p *Publisher) noteFinding(name lb.Name) {
	e, known := p.cfg.Source.Settled(name)
	if !known {
		return
	}

	service := name.String()
	state := stateOf(e)
	last, had := p.own[service]
	// A Service that a proxy has made flap is also in order half of the time.
	found := state.Kind != Served && (e.ByProxy || (had && state.Kind == Flapping))

	switch {
	case found && (!had || last.encode() != state.encode()):
		p.own[service] = state
	case !found && had:
		delete(p.own, service)
	default:
		return
	}
	wait.Notify(p.ownChanged)
}

// Report keeps this node's findings in etcd until ctx is done.
func (p *Publisher) Report(ctx context.Context) error {
	// The key outlives an agent's restart, and must not be withdrawn before anything is known.
	if !p.awaitSource(ctx) {
		return nil
	}

	for {
		var again <-chan time.Time
		if err := p.writeFindings(ctx); err != nil {
			p.cfg.Log.Debug("failed to report the proxies' failovers; retrying", "error", err)
			again = time.After(retryInterval)
		}

		select {
		case <-p.ownChanged:
		case <-again:
		case <-ctx.Done():
			return nil
		}
	}
}

func (p *Publisher) writeFindings(ctx context.Context) error {
	p.mu.Lock()
	own := maps.Clone(p.own)
	p.mu.Unlock()

	key := NodesPrefix + p.cfg.Self.Node
	if len(own) == 0 {
		return p.cfg.Store.Delete(ctx, key)
	}
	return p.cfg.Store.Put(ctx, key, encodeFindings(own), kvstore.Leased)
}

// encodeFindings returns a report with the worst findings, as many as decodeFindings accepts.
func encodeFindings(all findings) []byte {
	worstFirst := slices.SortedFunc(maps.Keys(all), func(a, b string) int {
		return cmp.Or(slices.Index(bySeverity, all[b].Kind)-slices.Index(bySeverity, all[a].Kind), cmp.Compare(a, b))
	})

	kept := findings{}
	size := len("{}")
	for _, service := range worstFirst[:min(len(all), maxFindings)] {
		size += len(service) + len(all[service].encode()) + len(`"":,`) // Names need no escapes.
		if size > codec.MaxValue {
			break
		}
		kept[service] = all[service]
	}

	value, _ := json.Marshal(kept) // Strings always encode.
	return value
}

// decodeFindings returns nil for an invalid report.
func decodeFindings(value []byte) findings {
	var all findings
	if codec.Unmarshal(value, &all) != nil || len(all) > maxFindings {
		return nil
	}
	maps.DeleteFunc(all, func(_ string, s State) bool { return s.check() != nil })
	return all
}
