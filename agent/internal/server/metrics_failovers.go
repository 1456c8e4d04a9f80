package server

import "causeway/observe/api"

var (
	metricFailedOver = describe("service_failed_over",
		"1 while a cluster that should serve this node's clients of a global Service does not, and others do. "+
			"Absent otherwise.", "service", "client_cluster", "lost_cluster")
	metricFailovers = describe("service_failovers_total",
		"Failovers of global Services that this node has recorded. Those of a flapping Service are left out.")
)

func (e emitter) failovers(s snapshot) {
	e.counter(metricFailovers, s.Failovers)
	for _, service := range s.Troubled {
		if service.Kind != api.EventFailover {
			continue
		}
		for _, lost := range service.Lost {
			if lost.Why != api.LostDrained {
				e.gauge(metricFailedOver, 1, service.Subject(), service.Cluster, lost.Cluster)
			}
		}
	}
}
