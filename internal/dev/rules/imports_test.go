// This file declares the import rules, which docs/develop/architecture.md explains.

package rules_test

// folders lists the top-level folders, lowest first. Each imports only earlier ones.
var folders = []string{
	"internal", "deploy", "kvstore", "identity", "policy", "lb", "datapath", "tunnel", "observe",
	"clustermesh", "k8s", "agent", "testbed", "cmd",
}

// layers divides the folders further, lowest first. A package is in the layer of the
// nearest folder that contains it, so a new package under its owner needs no
// entry. It may import its own layer, the layers in uses, and all that those may
// import. A layer can only use earlier ones, which rules out cycles.
var layers = []layer{
	// Helpers and models. The models do no I/O, so their tests are tables.
	{folders: "internal"},
	{folders: "kvstore", uses: "internal"},
	{folders: "identity", uses: "kvstore"},
	{folders: "policy", uses: "identity"},
	{folders: "lb", uses: "identity"},
	{folders: "lb/gateway", uses: "lb policy"},
	{folders: "observe/flow observe/hubble observe/dashboards", uses: "lb"},
	{folders: "clustermesh/table clustermesh/reconcile", uses: "lb policy"},

	// Protocols between processes. A client must not link the process that it calls.
	{folders: "tunnel/transit", uses: "internal"},
	{folders: "lb/l7/state", uses: "lb policy"},
	{folders: "observe/api observe/overview", uses: "observe/flow lb/l7/state tunnel/transit"},

	// Targets apply rows, and do not depend on their source or on each other.
	{folders: "datapath", uses: "lb policy"},
	{folders: "tunnel", uses: "lb tunnel/transit"},
	{folders: "lb/l7", uses: "lb/l7/state"},

	// Sources write rows, and do not depend on the targets.
	{folders: "kvstore/etcd", uses: "kvstore"},
	{folders: "kvstore/server", uses: "kvstore/etcd"},
	{folders: "clustermesh/gossip", uses: "identity"},
	{folders: "clustermesh", uses: "clustermesh/gossip clustermesh/table kvstore/etcd tunnel/transit"},
	{folders: "clustermesh/servicestate", uses: "clustermesh/table observe/api"},
	{folders: "clustermesh/ca", uses: "clustermesh clustermesh/servicestate"},
	{folders: "k8s", uses: "clustermesh/table lb/gateway observe/api"},
	{folders: "k8s/internal/peerings", uses: "clustermesh k8s"},

	// Tools are clients of the agents and of Kubernetes.
	{folders: "observe", uses: "observe/api"},
	{folders: "k8s/uiaccess k8s/gatewaycheck k8s/migrate k8s/controller/pool", uses: "k8s observe"},
	{folders: "deploy", uses: "internal"},
	{folders: "k8s/install k8s/probes k8s/remote k8s/rollback", uses: "deploy k8s/controller/pool k8s/internal/peerings"},

	// The daemons reach each other only through etcd and the node API.
	{folders: "k8s/controller", uses: "clustermesh/ca k8s/controller/pool k8s/internal/peerings"},
	{folders: "agent", uses: "clustermesh/ca datapath k8s lb/l7 tunnel"},

	// Simulation and fault injection, the binary, and code that is not shipped.
	{folders: "testbed clustermesh/gossip/sim datapath/fault", uses: "agent k8s/controller k8s/install"},
	{folders: "cmd", uses: "testbed kvstore/server"},
	{folders: "internal/dev testbed/e2e testbed/bench testbed/clients", uses: "cmd deploy"},
	{folders: "k8s/internal/apitest tunnel/internal/tunneltest", uses: "internal/dev"},
}

// forbidden lists imports that the layers would allow.
var forbidden = []struct{ folder, imports, why string }{
	{"agent/internal/inspectkeys", "clustermesh/table", "private keys must stay out of the tables"},
	{"agent/internal/gate", "clustermesh datapath kvstore", "the boot gate runs before these are available"},
	{"agent/internal/pathcheck", "kvstore", "failover must work without etcd"},
	{"lb/globaldns/server", "kvstore", "it faces the internet, so it has no access to etcd"},
}

// libraries confines third-party code to some folders and their subfolders.
var libraries = []struct{ prefix, folders, why string }{
	{"github.com/cilium/ebpf", "datapath", "BPF maps have one writer"},
	{"github.com/google/nftables", "tunnel", "the node's firewall has one writer"},
	{"github.com/vishvananda", "datapath tunnel internal/podend internal/routedump internal/dev testbed agent/internal/pathcheck/probebench", "only targets use netlink"},
	{"golang.zx2c4.com/wireguard", "tunnel", "encryption is part of the tunnel"},
	{"github.com/hashicorp/memberlist", "clustermesh/gossip", "gossip is one source among several"},
	{"go.etcd.io", "kvstore/etcd kvstore/server kvstore/internal/protocol testbed/saveddata", "use the interface in kvstore, which has a fake"},
	{"github.com/google/renameio", "internal/atomicfile", "it does not sync the directory"},
	{"k8s.io", kubernetesTypes, "Kubernetes is one source among several"},
	{"sigs.k8s.io/mcs-api", "k8s lb/gateway", "Kubernetes is one source among several"},
	{"k8s.io/client-go", "k8s", "pass rows or API types instead of a client"},
	{"k8s.io/client-go/kubernetes", "k8s/internal/apitest", "it slows the start of every process; use k8s.CoreClient or the dynamic client"},
	{"sigs.k8s.io/controller-runtime", "", "client-go's informers are enough"},
	{"github.com/containernetworking", "k8s/cni", "only the plugin speaks CNI"},
	{"google.golang.org/grpc", "agent/internal clustermesh observe/hubble identity/nodeapi identity/spiffe policy/inspection/keyservice kvstore/etcd kvstore/server kvstore/internal/protocol lb/l7 testbed", "models do no I/O"},
	{"github.com/envoyproxy", "agent/internal/sds lb/l7/xds lb/l7/internal/extauthz", "each Envoy protocol has one package"},
	{"github.com/cilium/cilium/api/v1", "observe/hubble", "use flow's records"},
	{"github.com/cilium/cilium/pkg", "", "most of its packages import a thousand others"},
	{"github.com/chromedp", "internal/dev", "only tests need a browser"},
	{"github.com/spf13", "cmd", "only commands parse flags"},
}

const kubernetesTypes = "k8s lb/gateway agent/internal/gateway/objects agent/internal/workloads"

// Tests are exempt from these rules, so that they can use real implementations.
// But the layers still apply to these packages, which link most of the product.
var assemblies = []string{"agent", "k8s/controller", "testbed"}
