package agent

import (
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

	"causeway/agent/internal/peers"
	"causeway/agent/internal/tunnels"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/k8s/watch"
	"causeway/kvstore/fake"
	"causeway/tunnel/transit"
)

// fakeAPIServer lists one Service and one pod with a host port, once ready is
// closed. Its watches deliver no events.
func fakeAPIServer(t *testing.T, ready <-chan struct{}) *httptest.Server {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		kind := ""
		version := "v1"
		items := ""
		switch part := r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:]; part {
		case "services":
			kind = "Service"
			items = `{"metadata":{"namespace":"web","name":"shop"},"spec":{"clusterIP":"10.96.0.2","clusterIPs":["10.96.0.2"],"ports":[{"port":80}]}}`
		case "endpointslices":
			kind = "EndpointSlice"
			version = "discovery.k8s.io/v1"
		case "pods":
			kind = "Pod"
			items = `{"metadata":{"namespace":"web","name":"shop-1","uid":"1"},"spec":{"containers":[{"name":"web","ports":[{"containerPort":8080,"hostPort":81}]}]},` +
				`"status":{"phase":"Running","podIPs":[{"ip":"10.1.1.7"}]}}`
		case "nodes":
			kind = "Node"
		case "ciliumlocalredirectpolicies":
			kind = "CiliumLocalRedirectPolicy"
			version = "cilium.io/v2"
		}
		select {
		case <-ready:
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

// An agent that starts while the API server is unresponsive must keep the
// cluster's Services in the kernel until it has listed them, even though etcd has
// synced.
func TestNothingIsStaleUntilKubernetesIsRead(t *testing.T) {
	ready := make(chan struct{})
	server := fakeAPIServer(t, ready)
	file := filepath.Join(t.TempDir(), "kubeconfig")
	kubeconfig := "clusters: [{name: c, cluster: {server: \"" + server.URL + "\"}}]\n" +
		"contexts: [{name: c, context: {cluster: c}}]\ncurrent-context: c\n"
	if err := os.WriteFile(file, []byte(kubeconfig), 0o600); err != nil {
		t.Fatal(err)
	}
	tables := tabletest.New(t)
	cfg := Config{
		StateDir: t.TempDir(), Cluster: ClusterConfig{Name: "east", ConfiguredID: 1}, Node: NodeConfig{Name: "node1"},
		Kubernetes: KubernetesConfig{Kubeconfig: file},
	}
	log := slog.New(slog.DiscardHandler)
	r := &runner{ctx: t.Context()}
	etcd := fake.NewMemory()
	channels := peers.NewChannels(&peers.Channel{Cluster: "east", ID: 1, Store: etcd})
	node := identity.Node{
		Cluster: "east", ClusterID: 1, Name: "node1", Address: netip.MustParseAddr("172.29.1.11"),
		Version: identity.Version{Incarnation: 1, Sequence: 1},
	}
	own, err := clustermesh.NewOwn(clustermesh.OwnConfig{
		Tables: tables, Log: log, Cluster: identity.ClusterInfo{Name: "east", ID: 1}, Node: node,
	})
	if err != nil {
		t.Fatal(err)
	}
	deriver := tunnels.New(tables, tunnels.NewEncryption(tunnels.Config{Tables: tables, Mode: identity.EncryptOff}))
	balancer := startDeriving(t, tables)
	entriesComplete := make(chan struct{}, 1)

	kubernetes := start(r, &kubernetesPart{
		cfg: cfg, log: log, tables: tables, refusals: table.NewRefusals(), clusterID: 1, balancer: balancer,
	})
	pods := start(r, &podsPart{
		cfg: cfg, log: log, tables: tables, store: etcd, node: node, own: own, kubernetes: kubernetes.source,
	})
	prune := start(r, &prunePart{
		channels: channels, transit: new(transit.Client), tunnels: deriver, own: own, balancer: balancer,
		kubernetes: kubernetes.source, redirectsKnown: kubernetes.redirects, pods: pods.manager,
		entriesComplete: entriesComplete,
	})
	if r.err != nil {
		t.Fatal(r.err)
	}

	pruned := make(chan string, 1)
	r.reconcilers.OnPrune(func() { pruned <- tabletest.Keys(tables.DB.ReadTxn(), tables.Frontends) })
	tabletest.Run(t, own.Run)
	tabletest.Run(t, deriver.Run)
	tabletest.Run(t, kubernetes.source.Run)
	tabletest.Run(t, pods.manager.Run)

	prune.storeSynced(t.Context(), &peers.Channel{ID: 1, Local: true})
	<-entriesComplete // gossip need not wait
	if channels.IsSynced(1) {
		t.Error("the own cluster's entries in the kernel may be called stale before Kubernetes has been read")
	}
	if s := kubernetesStatus(kubernetes.source); s.Synced || s.Server != server.URL {
		t.Errorf("status %+v", s)
	}
	close(ready)
	if got := <-pruned; got != "10.96.0.2:80/TCP 172.29.1.11:81/TCP 172.29.1.11:81/TCP/outside" {
		t.Errorf("when what is stale is removed, the frontends are %q", got)
	}
	if !channels.IsSynced(1) {
		t.Error("it is not known that all has been read")
	}
	tabletest.Until(t, tables, tables.Services, "the Service is there", func(txn statedb.ReadTxn) bool {
		return tabletest.Keys(txn, tables.Services) == "east/web/host-ports.shop-1 east/web/shop"
	})
	if kubernetesStatus((*watch.Source)(nil)) != nil {
		t.Error("an agent without Kubernetes has a status of it")
	}
}
