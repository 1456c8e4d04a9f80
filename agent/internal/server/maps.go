package server

import (
	"fmt"

	"causeway/observe/api"
)

var (
	metricMapEntries  = describe("map_entries", "Entries in a BPF map whose size is configurable.", "map")
	metricMapCapacity = describe("map_capacity", "Maximum number of entries in that map.", "map")
	metricMapWaiting  = describe("map_waiting_entries", "Entries that are not applied because a BPF map is full.",
		"map")
)

// addMaps adds the maps' usage, and a problem for each one that is full.
func (s *Server) addMaps(out *api.Status) {
	if s.MapUsage == nil {
		return
	}
	out.Maps = s.MapUsage()
	for _, m := range out.Maps {
		switch {
		case m.Waiting == 0:
		case m.Capacity == 0:
			out.AddProblems(api.ProblemMapFull, fmt.Sprintf(
				"the BPF map %s is full, so %d entries are not applied; its size is fixed", m.Name, m.Waiting))
		default:
			out.AddProblems(api.ProblemMapFull,
				fmt.Sprintf("the BPF map %[1]s is full at %[2]d entries, so %[3]d more are not applied: "+
					"raise maps.%[1]s, or run clustermesh upgrade --max-%[1]s N", m.Name, m.Capacity, m.Waiting))
		}
	}
}

func (e emitter) maps(usage []api.MapUsage) {
	for _, m := range usage {
		e.gauge(metricMapWaiting, float64(m.Waiting), m.Name)
		if m.Capacity > 0 {
			e.gauge(metricMapEntries, float64(m.Entries), m.Name)
			e.gauge(metricMapCapacity, float64(m.Capacity), m.Name)
		}
	}
}
