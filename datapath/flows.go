package datapath

import (
	"time"

	"causeway/identity"
	"causeway/lb"
)

// Flow is what a pod of the node was asked for by somebody.
type Flow struct {
	From, To identity.Number
	Protocol lb.Protocol
	Port     uint16
	// Count of connections, or of UDP's packets.
	Count uint64
	Last  time.Time
}

// Flows returns who has talked to this node's pods, in no order. If there are too many,
// those that were talked of least are forgotten.
func (m *Maps) Flows() (all []Flow, err error) {
	start := time.Now().Add(-uptime())
	for k, v := range m.flows.all(&err) {
		all = append(all, Flow{
			From: identity.Number(k.From), To: identity.Number(k.To), Protocol: fromProtocol(k.Protocol), Port: toBE16(k.Port),
			Count: v.Count, Last: start.Add(time.Duration(v.Last)),
		})
	}
	return all, err
}
