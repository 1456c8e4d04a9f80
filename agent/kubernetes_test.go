package agent

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cilium/statedb"

	"causeway/agent/peers"
	"causeway/agent/tunnels"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/k8s"
	"causeway/kvstore"
	"causeway/tunnel/transit"
)

// lists answers lists of a Kubernetes API server, once it may: one Service, one pod with a host port, and nothing else. Watches are silent.
func lists(t *testing.T, may <-chan struct{}) *httptest.Server {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		kind, version, items := "", "v1", ""
		switch part := r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:]; part {
		case "services":
			kind, items = "Service", `{"metadata":{"namespace":"web","name":"shop"},"spec":{"clusterIP":"10.96.0.2","clusterIPs":["10.96.0.2"],"ports":[{"port":80}]}}`
		case "endpointslices":
			kind, version = "EndpointSlice", "discovery.k8s.io/v1"
		case "pods":
			kind, items = "Pod", `{"metadata":{"namespace":"web","name":"shop-1","uid":"1"},"spec":{"containers":[{"name":"web","ports":[{"containerPort":8080,"hostPort":81}]}]},`+
				`"status":{"phase":"Running","podIPs":[{"ip":"10.1.1.7"}]}}`
		case "nodes":
			kind = "Node"
		}
		select {
		case <-may:
		case <-r.Context().Done():
			return
		}
		switch q := r.URL.Query(); {
		case kind == "":
			fmt.Fprint(w, `{"gitVersion":"v1.34.10"}`)
		case q.Get("sendInitialEvents") != "":
			w.WriteHeader(http.StatusBadRequest)
			fmt.Fprint(w, `{"kind":"Status","apiVersion":"v1","status":"Failure","reason":"BadRequest","code":400}`)
		case q.Get("watch") != "":
			w.(http.Flusher).Flush()
			<-r.Context().Done()
		default:
			fmt.Fprintf(w, `{"kind":"%sList","apiVersion":"%s","metadata":{"resourceVersion":"1"},"items":[%s]}`, kind, version, items)
		}
	}))
	t.Cleanup(server.Close)
	return server
}

// TestNothingIsStaleUntilKubernetesIsRead has an agent that starts while the API server does not answer: its store has been read, but what the kernel has
// of the cluster's services stays until Kubernetes has said which there are.
func TestNothingIsStaleUntilKubernetesIsRead(t *testing.T) {
	answers := make(chan struct{})
	server := lists(t, answers)
	file := filepath.Join(t.TempDir(), "kubeconfig")
	if err := os.WriteFile(file, []byte("clusters: [{name: c, cluster: {server: \""+server.URL+"\"}}]\ncontexts: [{name: c, context: {cluster: c}}]\ncurrent-context: c\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	tables := tabletest.New(t)
	cfg := Config{StateDir: t.TempDir(), Cluster: ClusterConfig{Name: "east", ID: 1}, Node: NodeConfig{Name: "node1"}, Kubernetes: KubernetesConfig{Kubeconfig: file}}
	a := &agent{
		cfg: cfg, log: slog.New(slog.DiscardHandler), tables: tables, refusals: table.NewRefusals(), transit: new(transit.Client),
		life: &gossiper{complete: make(chan struct{}, 1)}, tunnels: tunnels.New(tables, tunnels.NewEncryption(tunnels.Config{Tables: tables, Mode: identity.EncryptOff})),
		channels: peers.NewChannels(&peers.Channel{Cluster: "east", ID: 1, Store: kvstore.NewMemory()}),
		node:     identity.Node{Cluster: "east", ClusterID: 1, Name: "node1", Address: netip.MustParseAddr("172.29.1.11"), Version: identity.Version{Incarnation: 1, Sequence: 1}},
	}
	var err error
	a.local, err = clustermesh.NewOwn(clustermesh.OwnConfig{
		Tables: tables, Log: a.log, Cluster: identity.ClusterInfo{Name: "east", ID: 1}, Node: a.node,
	})
	if err != nil {
		t.Fatal(err)
	}
	a.balancer = startDeriving(t, tables)
	if err := errors.Join(a.setupKubernetes(t.Context()), a.setupPods()); err != nil {
		t.Fatal(err)
	}
	pruned := make(chan string, 1)
	a.reconcilers.OnPrune(func() { pruned <- tabletest.Keys(tables.DB.ReadTxn(), tables.Frontends) })
	tabletest.Run(t, a.local.Run)
	tabletest.Run(t, a.tunnels.Run)
	tabletest.Run(t, a.kubernetes.Run)
	tabletest.Run(t, a.pods.Run)

	a.ownStoreSynced(t.Context())
	<-a.life.complete // gossip need not wait
	if a.channels.IsSynced(1) {
		t.Error("the own cluster's entries in the kernel may be called stale before Kubernetes has been read")
	}
	if s := kubernetesStatus(a.kubernetes); s.Synced || s.Server != server.URL {
		t.Errorf("status %+v", s)
	}
	close(answers)
	if got := <-pruned; got != "10.96.0.2:80/TCP 172.29.1.11:81/TCP 172.29.1.11:81/TCP/outside" {
		t.Errorf("when what is stale is removed, the frontends are %q", got)
	}
	if !a.channels.IsSynced(1) {
		t.Error("it is not known that all has been read")
	}
	tabletest.Until(t, tables, tables.Services, "the Service is there", func(txn statedb.ReadTxn) bool {
		return tabletest.Keys(txn, tables.Services) == "east/web/host-ports.shop-1 east/web/shop"
	})
	if kubernetesStatus((*k8s.Source)(nil)) != nil {
		t.Error("an agent without Kubernetes has a status of it")
	}
}
