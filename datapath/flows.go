package datapath

import (
	"time"

	"causeway/identity"
	"causeway/internal/l4"
)

// Flow summarizes traffic to a local pod, or from this node to a destination
// outside the cluster's pods.
type Flow struct {
	From, To identity.Number
	Protocol l4.Protocol
	Port     uint16
	// Count is the number of connections, or of packets for UDP. Above 65,536
	// packets it is an estimate.
	Count uint64
	Last  time.Time
}

// Flows returns the flows, unordered. When the map is full, the
// least recently used flows are evicted.
func (m *Maps) Flows() (all []Flow, err error) {
	start := time.Now().Add(-uptime())
	for k, v := range m.flows.all(&err) {
		all = append(all, Flow{
			From: identity.Number(k.From), To: identity.Number(k.To),
			Protocol: fromProtocol(k.Protocol),
			Port:     toBE16(k.Port),
			Count:    v.Count, Last: start.Add(time.Duration(v.Last)),
		})
	}
	return all, err
}
