package server

import "causeway/observe/api"

var (
	metricMapEntries  = describe("map_entries", "Entries in a BPF map whose size is configurable.", "map")
	metricMapCapacity = describe("map_capacity", "Maximum number of entries in that map.", "map")
	metricMapWaiting  = describe("map_waiting_entries", "Entries that are not applied because a BPF map is full.",
		"map")
)

func (e emitter) maps(usage []api.MapUsage) {
	for _, m := range usage {
		e.gauge(metricMapWaiting, float64(m.Waiting), m.Name)
		if m.Capacity > 0 {
			e.gauge(metricMapEntries, float64(m.Entries), m.Name)
			e.gauge(metricMapCapacity, float64(m.Capacity), m.Name)
		}
	}
}
