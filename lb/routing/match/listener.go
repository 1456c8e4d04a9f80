package match

import (
	"cmp"
	"sync/atomic"

	"causeway/lb/routing"
)

// Listener is a listener in an index. A change of its row replaces it.
type Listener struct {
	routing.Listener
	Key  routing.ListenerKey
	port Port
	// Prepared is for what the index's user derives from the listener.
	Prepared atomic.Value
}

// port holds the listeners of a Gateway's TCP port.
type port struct {
	byHost      map[string][]*Listener
	passthrough int
}

func (x *Index) setListeners(id routing.ID, row *routing.Listeners) {
	for _, l := range x.lists[id] {
		p := x.ports[l.port]
		without(p.byHost, hostKey(l.Hostname), func(other *Listener) bool { return other == l })
		if l.Passthrough {
			p.passthrough--
		}
		if len(p.byHost) == 0 {
			delete(x.ports, l.port)
		}
	}

	delete(x.lists, id)
	if row == nil {
		return
	}

	for _, spec := range row.Listeners {
		if spec.Protocol == routing.UDP {
			continue
		}
		l := &Listener{
			Listener: spec, Key: routing.ListenerKey{Of: id, Name: spec.Name},
			port: Port{row.Gateway, spec.Port},
		}
		p := x.ports[l.port]
		if p == nil {
			p = &port{byHost: map[string][]*Listener{}}
			x.ports[l.port] = p
		}
		if l.Passthrough {
			p.passthrough++
		}
		key := hostKey(l.Hostname)
		p.byHost[key] = insert(p.byHost[key], l, func(a, b *Listener) int {
			return cmp.Or(compareIDs(a.Key.Of, b.Key.Of), cmp.Compare(a.Name, b.Name))
		})
		x.lists[id] = append(x.lists[id], l)
	}
}

// Accepts returns the protocol of one of a port's listeners, or "" if there is
// none, and whether any of them passes TLS through.
func (x *Index) Accepts(at Port) (protocol routing.Protocol, passthrough bool) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	if p := x.ports[at]; p != nil {
		for _, list := range p.byHost {
			return list[0].Protocol, p.passthrough > 0
		}
	}
	return "", false
}

// Listener returns the port's most specific listener for a host name, or nil.
// Only that listener's routes can serve the name.
func (x *Index) Listener(at Port, host []byte) *Listener {
	x.mu.RLock()
	defer x.mu.RUnlock()
	if p := x.ports[at]; p != nil {
		for key := range hostKeys(host) {
			if list := p.byHost[string(key)]; list != nil {
				return list[0]
			}
		}
	}
	return nil
}

// Certificates returns the certificates that a listener can present for a
// server name, best first: those that its Ingresses list for the name, its
// own, and those that Ingresses list without hosts.
func (x *Index) Certificates(l *Listener, name []byte) (ids []routing.ID) {
	x.mu.RLock()
	defer x.mu.RUnlock()

	t := x.tables[scope{listener: l.Key}]
	if t == nil || len(t.certificates) == 0 {
		return l.Certificates
	}

	for key, labels := range hostKeys(name) {
		if key == nil {
			ids = append(ids, l.Certificates...)
		}
		if labels <= 1 {
			for _, c := range t.certificates[string(key)] {
				ids = append(ids, c.id)
			}
		}
	}
	return ids
}
