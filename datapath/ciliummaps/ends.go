package ciliummaps

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"

	"github.com/cilium/ebpf"
)

// batchSize makes a table of a million connections take few system calls.
const batchSize = 4096

// connectionKey is the client, the server, their ports, the protocol and the kind, in IPv4 or IPv6.
type connectionKey interface{ [2*4 + 6]byte | [2*16 + 6]byte }

// Ends visits both IPs of each connection that has had a reply. With eBPF host routing,
// netfilter sees none of the pods' connections.
func Ends(dir string, visit func(netip.Addr)) (err error) {
	for _, name := range []string{"cilium_ct%d_global", "cilium_ct_any%d_global"} {
		err = errors.Join(err,
			ends(family{dir, 4, 4}, name, func(key *[2*4 + 6]byte) []byte { return key[:] }, visit),
			ends(family{dir, 6, 16}, name, func(key *[2*16 + 6]byte) []byte { return key[:] }, visit))
	}
	return err
}

func ends[K connectionKey](f family, name string, bytesOf func(*K) []byte, visit func(netip.Addr)) error {
	m, path, err := f.open(name, 2*f.size+6, entrySize)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // The IP family is disabled.
	} else if err != nil {
		return err
	}
	defer m.Close()

	keys := make([]K, batchSize)
	entries := make([][entrySize]byte, batchSize)
	var cursor ebpf.MapBatchCursor
	for {
		count, err := m.BatchLookup(&cursor, keys, entries, nil)
		for i := range count {
			if key := bytesOf(&keys[i]); key[len(key)-1] <= incoming && hasReply(&entries[i]) {
				client, _ := netip.AddrFromSlice(key[:f.size])
				server, _ := netip.AddrFromSlice(key[f.size : 2*f.size])
				visit(client)
				visit(server)
			}
		}

		if errors.Is(err, ebpf.ErrKeyNotExist) {
			return nil
		} else if err != nil {
			return fmt.Errorf("read %s: %w", path, err)
		}
	}
}

// hasReply reads the times of an entry's last reports, which the first packet in each direction sets.
func hasReply(entry *[entrySize]byte) bool {
	const sentAt, receivedAt = 48, 52
	return binary.NativeEndian.Uint32(entry[sentAt:]) != 0 && binary.NativeEndian.Uint32(entry[receivedAt:]) != 0
}
