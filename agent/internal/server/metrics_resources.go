package server

import "causeway/observe/api"

var (
	metricResourceUsed     = describe("resource_used", "Use of a bounded resource.", "resource")
	metricResourceCapacity = describe("resource_capacity", "Limit of a bounded resource, if it is known.", "resource")
	metricResourceLost     = describe("resource_lost_total",
		"Rejections and evictions because a resource, or one client's share of it, was used up.", "resource")
	metricResourceBestEffort = describe("resource_best_effort",
		"1 if traffic does not suffer when the resource is full, as with a cache.", "resource")
)

func (e emitter) resources(usage []api.ResourceUsage) {
	for _, u := range usage {
		e.gauge(metricResourceUsed, float64(u.Used), u.Name)
		e.counter(metricResourceLost, u.Lost, u.Name)
		e.flag(metricResourceBestEffort, u.BestEffort, u.Name)
		if u.Capacity > 0 {
			e.gauge(metricResourceCapacity, float64(u.Capacity), u.Name)
		}
	}
}
