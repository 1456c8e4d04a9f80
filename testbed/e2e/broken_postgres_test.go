package e2e

import (
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// TestPostgreSQLLeavesAClusterThatRefuses has the Service of docs/use/failover.md#set-up-failover. The pods
// stay ready, because their probe is not PostgreSQL's port.
func TestPostgreSQLLeavesAClusterThatRefuses(t *testing.T) {
	testenv.Release(t, testenv.L7)
	testenv.Tools(t, "setpriv", "psql", "redis-cli", "redis-server")
	testenv.PostgreSQL(t)
	m := &mesh{T: t, bed: mustUp(t, testbed.Options{Nodes: 1})}
	m.pod(testbed.PodSpec{Cluster: "east", Node: "node1", Name: "client", Command: []string{"sleep", "infinity"}})
	start := m.applicationServers()
	start("east", "node1")
	start("west", "node1")

	service := m.declarePorts("db", "{port: 5432, appProtocol: postgresql}",
		eastThenWest, "service.cilium.io/lb-l7: enabled", "causeway.io/l7-health: tcp")[0]
	m.waitPrinted("east/node1", "east 1/1, west 1/1", "l7", "list")
	wantServer := func(when, cluster string) {
		t.Helper()
		for range 10 {
			out, _ := run(t, m.bed, "east/pod:client", "sh", "-c", psqlTo(service)+" -c 'show cluster_name' 2>&1")
			if strings.TrimSpace(out) != cluster+"/node1" {
				t.Fatalf("%s, psql printed %q; want the server in %s", when, out, cluster)
			}
		}
	}
	wantServer("at first", "east")

	// The server stops itself, and may end the session before it responds.
	stop := "copy (select) to program '" + testenv.PostgreSQL(t) + "/pg_ctl stop -m fast -W -D .'"
	run(t, m.bed, "east/pod:db-node1", "psql", "-h", "localhost", "-U", "test", "postgres", "-c", stop)
	m.waitPrinted("east/node1", "100% west (failover: no healthy backend in east)", "service", "list", "db")
	wantServer("while east refuses connections", "west")
}
