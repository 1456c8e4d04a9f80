package flows

import (
	"net/netip"
	"slices"
)

// prefixMap finds values by longest prefix match. The zero value is empty.
type prefixMap[V any] struct {
	values map[netip.Prefix]V
	// lengths holds the prefix lengths that were ever used, longest first.
	lengths []int
}

func (m *prefixMap[V]) put(prefix netip.Prefix, value V) {
	if m.values == nil {
		m.values = map[netip.Prefix]V{}
	}
	m.values[prefix] = value
	if !slices.Contains(m.lengths, prefix.Bits()) {
		m.lengths = append(m.lengths, prefix.Bits())
		slices.SortFunc(m.lengths, func(a, b int) int { return b - a })
	}
}

// match returns the value of the longest prefix that contains ip, or the zero value.
func (m *prefixMap[V]) match(ip netip.Addr) (value V) {
	for _, bits := range m.lengths {
		if prefix, err := ip.Prefix(bits); err == nil {
			if value, ok := m.values[prefix]; ok {
				return value
			}
		}
	}
	return value
}
