package clustermesh

import (
	"bytes"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

// All entries of a peer wait while its description does, as for the alias of a new CIDR.
func TestEntriesBeyondTheWaitListAreReadAgain(t *testing.T) {
	const size = 32 << 10
	const services = maxWaiting/size + 50
	m := newMesh(t)
	for i := range services {
		s := lb.Service{
			Cluster: "west", ClusterID: 2, Name: lb.Name{Namespace: "shop", Name: "s" + strconv.Itoa(i)}, Global: true, Shared: true,
			ClusterIPs: []netip.Addr{netip.AddrFrom4([4]byte{100, 64, 129 + byte(i/200), 1 + byte(i%200)})},
			Affinity:   lb.AffinityNone, Ports: []lb.ServicePort{{Name: "http", Protocol: l4.TCP, Port: 80, TargetPort: 8080}},
		}
		m.put(lb.ServiceKey("west", s.Name), append(lb.EncodeService(s), bytes.Repeat([]byte(" "), size)...))
	}

	testenv.Eventually(t, "the list is full", func() bool {
		return slices.ContainsFunc(m.refusals.List(), func(r table.Refusal) bool { return strings.Contains(r.Reason, "16 MiB") })
	})
	m.putCluster()
	m.until("all Services are accepted", func(txn statedb.ReadTxn) bool { return m.tables.Services.NumObjects(txn) == services })
}
