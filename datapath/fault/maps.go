package fault

import (
	"errors"
	"fmt"
	"iter"
	"math/bits"
	"net/netip"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"causeway/internal/l4"
)

func put[K, V any](m *ebpf.Map, key K, value V) error {
	if err := m.Put(&key, &value); err != nil {
		return fmt.Errorf("writing %s: %w", m, err)
	}
	return nil
}

// remove deletes key if it exists.
func remove[K any](m *ebpf.Map, key K) error {
	if err := m.Delete(&key); err != nil && !errors.Is(err, ebpf.ErrKeyNotExist) {
		return fmt.Errorf("deleting from %s: %w", m, err)
	}
	return nil
}

// all iterates over a map, and sets *err if that fails. The map must not be
// written concurrently.
func all[K, V any](m *ebpf.Map, err *error) iter.Seq2[K, V] {
	return func(yield func(K, V) bool) {
		var key K
		var value V
		it := m.Iterate()
		for it.Next(&key, &value) {
			if !yield(key, value) {
				return
			}
		}
		if e := it.Err(); e != nil {
			*err = fmt.Errorf("listing %s: %w", m, e)
		}
	}
}

func toIP(a netip.Addr) faultIpAddr { return faultIpAddr{Bytes: a.As16()} }

func (a faultIpAddr) addr() netip.Addr { return netip.AddrFrom16(a.Bytes).Unmap() }

// toBE16 converts between host and network byte order.
func toBE16(n uint16) uint16 { return bits.ReverseBytes16(n) }

// protocols is indexed by IP protocol number.
var protocols = map[uint8]l4.Protocol{unix.IPPROTO_TCP: l4.TCP, unix.IPPROTO_UDP: l4.UDP}

func toProtocol(p l4.Protocol) (uint8, error) {
	for number, known := range protocols {
		if p == known {
			return number, nil
		}
	}
	return 0, fmt.Errorf("protocol %q is neither TCP nor UDP", p)
}
