package policy

import (
	"fmt"
	"math/bits"
)

// MaxEntries limits the size of a rule set. A rule takes one entry per peer and
// port, and a port range counts as up to 30 ports.
// A deny rule's pod selector counts as 2, plus up to 50 for each port on which it skips pods.
// Pods with the same rules share their entries.
const MaxEntries = 1 << 18

// Entry is a key of the BPF rule map: a peer, and a protocol and port prefix
// for longest-prefix matching.
type Entry struct {
	Peer      ID
	Direction Direction
	Bits      uint8 // prefix length: up to 8 protocol bits, and then up to 16 port bits
	Protocol  Protocol
	Port      uint16
}

const protocolBits, portBits = 8, 16

// Entries returns the set's BPF map entries. Each includes the effects of the
// entries that cover it. Each direction has a wildcard entry, by which the
// datapath detects that the set is loaded.
func (s *Set) Entries() (map[Entry]Effect, error) {
	entries := map[Entry]Effect{{Direction: Egress}: {}, {Direction: Ingress}: {}}
	for _, m := range s.Matches {
		for _, e := range prefixes(m.Ports) {
			for _, peer := range m.Peers {
				e.Peer = peer
				e.Direction = m.Direction
				entries[e] = entries[e].add(m.Effect)
			}
			if len(entries) > MaxEntries {
				return nil, fmt.Errorf("its policies have more than %d peer and port combinations", MaxEntries)
			}
		}
	}
	for e, effect := range entries {
		for wider := e; wider.Bits > 0; {
			wider = wider.parent()
			effect = effect.add(entries[wider])
		}
		entries[e] = effect
	}
	return entries, nil
}

func (e Entry) parent() Entry {
	if e.Bits <= protocolBits {
		e.Protocol &^= 1 << (protocolBits - e.Bits)
	} else {
		e.Port &^= 1 << (protocolBits + portBits - e.Bits)
	}
	e.Bits--
	return e
}

// prefixes splits port ranges into a minimal set of prefixes.
func prefixes(ports []Port) (all []Entry) {
	if len(ports) == 0 {
		return []Entry{{}}
	}
	for _, p := range ports {
		if p.Protocol == portless {
			all = appendPortless(all, Entry{})
			continue
		}
		for at := uint(p.First); at <= uint(p.Last); {
			free := min(bits.TrailingZeros(at), bits.Len(uint(p.Last)-at+1)-1)
			all = append(all, Entry{Bits: uint8(protocolBits + portBits - free), Protocol: p.Protocol, Port: uint16(at)})
			at += 1 << free
		}
	}
	return all
}

// appendPortless adds the prefixes of the protocols within e that have no ports.
func appendPortless(all []Entry, e Entry) []Entry {
	within := func(p Protocol) bool { return (p^e.Protocol)>>(protocolBits-e.Bits) == 0 }
	switch {
	case !within(TCP) && !within(UDP) && !within(SCTP):
		return append(all, e)
	case e.Bits == protocolBits:
		return all
	}

	e.Bits++
	all = appendPortless(all, e)
	e.Protocol |= 1 << (protocolBits - e.Bits)
	return appendPortless(all, e)
}
