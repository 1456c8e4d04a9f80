package gossip

import (
	"slices"
	"time"

	"causeway/identity"
)

// SetSealSecret sets the 32 random bytes from which this cluster's HPKE key and wrapping
// keys are derived. All its nodes must get them, and no peer.
func (g *Gossip) SetSealSecret(secret []byte) {
	g.mu.Lock()
	defer g.mu.Unlock()
	wraps := &g.privacy.sealer.wraps
	if !wraps.setSecret(secret) {
		return
	}
	g.facts.own.SealEpoch = wraps.epochs[0].id()
	for _, e := range g.deltas.ledger.entries {
		if e.isGrants() {
			wraps.receive(&e.Delta)
		}
	}
	g.updatePrivacy(time.Now())
	g.retryUnopened(time.Now())
	g.lastMaintenance = time.Time{} // which publishes the facts
	g.wake()
}

// announceOwnReader chooses this cluster's public key, and puts it into the facts.
func (p *privacy) announceOwnReader() string {
	s := p.sealer
	if len(s.wraps.epochs) == 0 {
		return ""
	}

	// A node that is away from etcd lacks the latest secret, and depends on gossip.
	previous := s.wraps.epochs[len(s.wraps.epochs)-1]
	id := previous.id()
	lags := func(n identity.NodeName) bool { return n != p.cfg.Self && p.facts.byNode[n].SealEpoch == id }
	s.wraps.active = s.wraps.epochs[0]
	if slices.ContainsFunc(p.pools.live(), lags) {
		s.wraps.active = previous
	}
	p.facts.own.HPKEKey = []byte(s.wraps.active.public)
	return s.wraps.active.public
}

// peerReaders returns the keys that each peer's speakers announce.
func (p *privacy) peerReaders() map[string][]string {
	readers := map[string][]string{}
	for name, f := range p.facts.byNode {
		if f.Speaker && name.Cluster != p.cfg.Self.Cluster && f.HPKEKey != nil {
			readers[name.Cluster] = append(readers[name.Cluster], string(f.HPKEKey))
		}
	}
	for cluster, keys := range readers {
		slices.Sort(keys)
		keys = slices.Compact(keys)
		readers[cluster] = keys[:min(len(keys), maxReaderKeys)]
	}
	return readers
}

// publishGrants has a speaker send the wrapping keys, if they are needed and have changed.
func (p *privacy) publishGrants(now time.Time) {
	if !p.sealsAll || !p.facts.own.Speaker || p.own == "" {
		return
	}
	var readers []string
	for _, keys := range p.readers {
		readers = append(readers, keys...)
	}
	slices.Sort(readers)
	granted := append(slices.Clip(readers), p.own)
	if len(readers) == 0 || slices.Equal(granted, p.granted) {
		return
	}
	p.granted = granted
	p.sequence++
	p.deltas.publish(Delta{
		Key: grantsKey(p.cfg.Self), Incarnation: p.cfg.Incarnation, Sequence: p.sequence,
		Value: p.sealer.wraps.grants(p.cfg.Self.Cluster, readers),
	}, true, now)
}

// maxUnopened limits the deltas that wait for a key. A later pull repeats the others.
const maxUnopened = 256

type unopenedDelta struct {
	Delta
	at time.Time
}

// keepUnopened keeps a sealed delta that may have overtaken its key.
func (p *privacy) keepUnopened(d Delta, now time.Time) {
	if len(d.Key)+len(d.Value) > maxSealed {
		return
	}
	p.unopened = slices.DeleteFunc(p.unopened, func(u unopenedDelta) bool {
		return (u.Key == d.Key && u.Version() == d.Version()) || now.Sub(u.at) > requeueAge
	})
	if len(p.unopened) < maxUnopened {
		p.unopened = append(p.unopened, unopenedDelta{d, now})
	}
}

func (g *Gossip) retryUnopened(now time.Time) {
	waiting := g.privacy.unopened
	g.privacy.unopened = nil
	for _, u := range waiting {
		if now.Sub(u.at) <= requeueAge {
			g.admit(u.Delta, "", u.at)
		}
	}
}
