package datapath

import (
	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// openPortWords is OPEN_PORT_WORDS in bpf/lib/open_ports.h.
const openPortWords = 65536 / 64

// openPorts maintains the map of that header. [ScopeMap]'s lock guards it.
type openPorts struct {
	t table[uint32, uint64]
	// words mirrors the map.
	words [2 * openPortWords]uint64
}

func (o *openPorts) load(m *ebpf.Map) (err error) {
	o.t.m = m
	for index, word := range o.t.scan(&err) {
		o.words[index] = word
	}
	return err
}

// SetOpenPorts names the ports of this node that peers reach through the tunnel, besides its
// external frontends and Gateways. A peer with a scope reaches only those that are exported to
// it. If complete is false, the previous ports stay too.
func (m *ScopeMap) SetOpenPorts(ports Exports, complete bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	o := &m.open

	var want [2 * openPortWords]uint64
	if !complete {
		want = o.words
	}

	for port := range ports {
		index := port.number / 64
		if port.protocol == unix.IPPROTO_UDP {
			index += openPortWords
		}
		want[index] |= 1 << (port.number % 64)
	}

	for index, word := range want {
		if word == o.words[index] {
			continue
		}
		if err := o.t.put(uint32(index), word); err != nil {
			return err
		}
		o.words[index] = word
	}
	return nil
}
