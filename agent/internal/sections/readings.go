package sections

import (
	"causeway/datapath"
	"causeway/lb"
	"causeway/observe/api"
)

// Readings has what the metrics show besides the status. Each scrape reads them anew.
type Readings struct {
	Encryption api.Encryption
	Drops      []api.BPFDrop
	Certs      []api.Cert
	// GatewayCertificates has those that gateways and routes depend on.
	GatewayCertificates []api.UsedCertificate
	// Repairs counts the objects that were restored after their external removal.
	Repairs map[string]uint64
	// Resets and Failbacks count the connections to dead backends and to standbys
	// that were reset, by path.
	Resets, Failbacks map[string]uint64
	// Moves counts the SYNs that have moved to another backend.
	Moves map[lb.Name]datapath.ConnectMoves
	// Workloads is nil while workload identity is disabled.
	Workloads *api.WorkloadIdentity
	// Troubled has the Services that are down or have failed over.
	Troubled  []api.Event
	Failovers uint64
}
