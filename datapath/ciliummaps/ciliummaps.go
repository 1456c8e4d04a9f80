// Package ciliummaps reads the backends and connections in Cilium's pinned BPF maps.
// Its agent's API does not serve connections. It must not write to the maps.
//
// This package is not a stable API.
package ciliummaps

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"path/filepath"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"causeway/internal/l4"
	"causeway/lb"
)

// Dir is where Cilium pins its maps.
const Dir = "/sys/fs/bpf/tc/globals"

const (
	// entrySize is that of a connection's value.
	entrySize = 56
	// incoming is the highest kind of a real connection. Others are for ICMP errors and frontends.
	incoming = 1
)

// State is a snapshot of the maps.
type State struct {
	// Backends has the active backends. Older releases store no protocol.
	Backends map[lb.FrontendKey][]netip.AddrPort
	// Connections has the established TCP connections.
	Connections []Connection

	// frontends has their addresses by reverse NAT index, for the family being read.
	frontends map[[2]byte]netip.Addr
}

// Connection has the addresses after any DNAT.
type Connection struct {
	From, To netip.AddrPort
	// Translated means that its packets need Cilium's NAT or proxy.
	Translated bool
	// Frontend is the destination before DNAT, if there is one.
	Frontend netip.Addr
}

// Read returns the state of both IP families, with the connections that keep selects.
func Read(dir string, keep func(Connection) bool) (s State, err error) {
	s.Backends = map[lb.FrontendKey][]netip.AddrPort{}
	found := false
	for _, f := range []family{{dir, 4, 4}, {dir, 6, 16}} {
		s.frontends = map[[2]byte]netip.Addr{}
		noBackends := f.backends(&s)
		err = f.connections(&s, keep)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err = errors.Join(err, noBackends); err != nil {
			return s, err
		}
		found = true
	}
	if found {
		return s, nil
	}
	return s, fmt.Errorf("%s has none of Cilium's connection tables: %w", dir, err)
}

// family reads the maps of an IP version, whose addresses have size bytes.
type family struct {
	dir           string
	version, size int
}

func (f family) addrPort(ip, port []byte) netip.AddrPort {
	a, _ := netip.AddrFromSlice(ip[:f.size])
	return netip.AddrPortFrom(a, binary.BigEndian.Uint16(port))
}

func (f family) backends(s *State) error {
	active := map[[4]byte]netip.AddrPort{}
	// ID -> address, port, protocol, state
	err := f.each("cilium_lb%d_backends_v3", 4, f.size+8, func(id, b []byte) {
		if b[f.size+3] == 0 {
			active[[4]byte(id)] = f.addrPort(b, b[f.size:])
		}
	})
	protocols := map[byte]l4.Protocol{0: "", unix.IPPROTO_TCP: l4.TCP, unix.IPPROTO_UDP: l4.UDP}
	// address, port, slot, protocol -> backend ID (except in slot 0), count, reverse NAT index
	return errors.Join(err, f.each("cilium_lb%d_services_v2", f.size+8, 12, func(key, value []byte) {
		at := f.addrPort(key, key[f.size:])
		slot := binary.NativeEndian.Uint16(key[f.size+2:])
		if index := [2]byte(value[6:]); index != [2]byte{} {
			s.frontends[index] = at.Addr()
		}
		protocol, known := protocols[key[f.size+4]]
		if backend, ok := active[[4]byte(value)]; ok && known && slot != 0 {
			k := lb.FrontendKey{Address: at.Addr(), Port: at.Port(), Protocol: protocol}
			s.Backends[k] = append(s.Backends[k], backend)
		}
	}))
}

func (f family) connections(s *State, keep func(Connection) bool) error {
	const (
		flagsAt, reverseNATAt = 36, 38
		closing, established  = 1<<0 | 1<<1, 1 << 4
		nodePort, proxied     = 1 << 5, 1<<6 | 1<<8
	)
	// client, server, server's port, client's port, protocol, kind
	return f.each("cilium_ct%d_global", 2*f.size+6, entrySize, func(key, entry []byte) {
		rest := key[2*f.size:]
		flags := binary.NativeEndian.Uint16(entry[flagsAt:])
		c := Connection{
			From: f.addrPort(key, rest[2:]), To: f.addrPort(key[f.size:], rest), Frontend: s.frontends[[2]byte(entry[reverseNATAt:])],
			Translated: flags&(nodePort|proxied) != 0 || binary.NativeEndian.Uint16(entry[reverseNATAt:]) != 0,
		}
		if rest[4] == unix.IPPROTO_TCP && rest[5] <= incoming && flags&(closing|established) == established && keep(c) {
			s.Connections = append(s.Connections, c)
		}
	})
}

func (f family) open(name string, keySize, valueSize int) (_ *ebpf.Map, path string, _ error) {
	path = filepath.Join(f.dir, fmt.Sprintf(name, f.version))
	m, err := ebpf.LoadPinnedMap(path, &ebpf.LoadPinOptions{ReadOnly: true})
	if err != nil {
		return nil, path, fmt.Errorf("open %s: %w", path, err)
	}
	if int(m.KeySize()) != keySize || int(m.ValueSize()) != valueSize {
		m.Close()
		return nil, path, fmt.Errorf("%s has the format of an unknown Cilium release", path)
	}
	return m, path, nil
}

func (f family) each(name string, keySize, valueSize int, visit func(key, value []byte)) error {
	m, path, err := f.open(name, keySize, valueSize)
	if err != nil {
		return err
	}
	defer m.Close()

	// The iteration starts over if its key is deleted.
	key := make([]byte, keySize)
	value := make([]byte, valueSize)
	seen := map[string]bool{}
	entries := m.Iterate()
	for entries.Next(key, value) {
		if !seen[string(key)] {
			seen[string(key)] = true
			visit(key, value)
		}
	}
	if err := entries.Err(); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}
