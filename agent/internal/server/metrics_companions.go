package server

import "causeway/observe/api"

var (
	metricCompanionRestarts = describe("companion_restarts_total",
		"Restarts of a proxy, userspace WireGuard, the transit process or the DNS server after a failure.", "companion")
	metricCompanionMemory = describe("companion_memory_bytes",
		"Memory of a companion's cgroup, including socket buffers and the page cache.", "companion")
	metricCompanionMemoryLimit = describe("companion_memory_limit_bytes",
		"Memory limit of a companion's cgroup, if the kernel enforces one.", "companion")
	metricCompanionControlled = describe("companion_controlled",
		"1 if a companion has its own cgroup with the cpu and memory controllers.", "companion")
)

func (e emitter) companions(all []api.Companion) {
	for _, c := range all {
		e.counter(metricCompanionRestarts, c.Restarts, c.Name)
		e.flag(metricCompanionControlled, len(c.MissingControllers) == 0, c.Name)
		if c.Memory > 0 {
			e.gauge(metricCompanionMemory, float64(c.Memory), c.Name)
		}
		if c.MemoryLimit > 0 {
			e.gauge(metricCompanionMemoryLimit, float64(c.MemoryLimit), c.Name)
		}
	}
}
