package agent

import (
	"fmt"
	"maps"
	"slices"

	"causeway/datapath"
	"causeway/observe/api"
)

// Limits of the map sizes, in entries.
const (
	minMapSize = 64
	maxMapSize = 1 << 24

	minConnections = 256
	maxConnections = 4_000_000
)

func (c MapsConfig) check() error {
	sizes := map[string]int{"addresses": c.Addresses, "backends": c.Backends, "frontends": c.Frontends}
	for _, name := range slices.Sorted(maps.Keys(sizes)) {
		if n := sizes[name]; n != 0 && (n < minMapSize || n > maxMapSize) {
			return fmt.Errorf("maps.%s %d: want %d to %d entries", name, n, minMapSize, maxMapSize)
		}
	}
	if n := c.Connections; n != 0 && (n < minConnections || n > maxConnections) {
		return fmt.Errorf("maps.connections %d: want %d to %d, or 0 for a limit that suits the node",
			n, minConnections, maxConnections)
	}
	return nil
}

func (c MapsConfig) sizes() datapath.MapSizes { return datapath.MapSizes(c) }

// mapUsage returns the use of the configurable maps, and of others that are full.
// waiting has the number of rows that did not fit, by map. It is modified.
func (p *datapathPart) mapUsage(waiting map[string]int) (usage []api.MapUsage) {
	addresses := p.tables.Addresses.NumObjects(p.tables.DB.ReadTxn()) - waiting["addresses"]
	for _, m := range p.bpf.MapUsage(max(addresses, 0)) {
		usage = append(usage, api.MapUsage{
			Name: m.Name, Entries: m.Entries, Capacity: m.Capacity, Waiting: waiting[m.Name],
		})
		delete(waiting, m.Name)
	}
	for _, name := range slices.Sorted(maps.Keys(waiting)) {
		usage = append(usage, api.MapUsage{Name: name, Waiting: waiting[name]})
	}
	return usage
}
