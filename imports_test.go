// Package causeway_test checks the rules that apply to the whole module. This file
// declares the import rules, which docs/develop/architecture.md explains.
package causeway_test

// layers lists the module's layers, lowest first. A package is in the layer of the
// nearest folder that contains it, so a new package under its owner needs no
// entry. It may import its own layer, the layers in uses, and all that those may
// import. A layer can only use earlier ones, which rules out cycles.
var layers = []layer{
	// Helpers and models. The models do no I/O, so their tests are tables.
	{folders: "internal"},
	{folders: "lb", uses: "internal"},
	{folders: "identity", uses: "lb"},
	{folders: "policy", uses: "identity"},
	{folders: "flow", uses: "identity"},
	{folders: "internal/routing internal/globaldns", uses: "lb"},
	{folders: "internal/intent internal/upgrade internal/kv/durable", uses: "lb"},
	{folders: "gateway", uses: "internal/routing policy"},
	{folders: "controller/pool", uses: "gateway"},
	{folders: "clustermesh/table", uses: "policy internal/routing"},

	// Protocols between processes. A client must not link the process that it calls.
	{folders: "internal/trust internal/policyset", uses: "internal/upgrade policy"},
	{folders: "tunnel/transit", uses: "internal"},
	{folders: "lb/l7/state", uses: "internal/routing internal/trust"},
	{folders: "agent/api agent/overview", uses: "flow lb/l7/state tunnel/transit"},

	// Targets apply rows, and do not depend on their source or on each other.
	{folders: "companion", uses: "internal"},
	{folders: "datapath", uses: "policy internal/routing"},
	{folders: "tunnel", uses: "companion identity internal/routing tunnel/transit"},
	{folders: "lb/l7", uses: "flow lb/l7/state"},

	// Sources write rows, and do not depend on the targets.
	{folders: "kvstore", uses: "internal"},
	{folders: "clustermesh/gossip", uses: "identity"},
	{folders: "clustermesh", uses: "clustermesh/gossip clustermesh/table internal/upgrade kvstore tunnel/transit"},
	{folders: "clustermesh/caholder clustermesh/nodecreds", uses: "agent/api clustermesh internal/policyset"},
	{folders: "k8s", uses: "agent/api clustermesh/table"},
	{folders: "k8s/peerings", uses: "clustermesh k8s"},

	// Tools are clients of the agents and of Kubernetes.
	{folders: "diagnose", uses: "agent/api"},
	{folders: "ui", uses: "agent/api"},
	{folders: "ui/uiaccess", uses: "k8s ui"},
	{folders: "gateway/gatewaycheck k8s/migrate", uses: "gateway k8s"},
	{folders: "k8s/install k8s/probes k8s/remote k8s/rollback", uses: "controller/pool diagnose gateway k8s/peerings"},
	{folders: "deploy", uses: "k8s/install"},

	// The daemons reach each other only through etcd and the node API.
	{folders: "controller", uses: "clustermesh/caholder controller/pool gateway k8s/peerings"},
	{folders: "agent", uses: "clustermesh/caholder datapath gateway k8s lb/l7 tunnel"},

	// Simulation and fault injection, the binary, and code that is not shipped.
	{folders: "testbed clustermesh/gossip/sim datapath/fault", uses: "agent controller k8s/install"},
	{folders: "cmd", uses: "gateway/gatewaycheck testbed ui/uiaccess"},
	{folders: "internal/dev testbed/e2e testbed/l7bench .", uses: "cmd deploy"},
}

// forbidden lists imports that the layers would allow.
var forbidden = []struct{ folder, imports, why string }{
	{"agent/internal/inspectkeys", "clustermesh/table", "private keys must stay out of the tables"},
	{"agent/internal/gate", "clustermesh datapath internal/kv kvstore", "the boot gate runs before these are available"},
	{"agent/internal/pathcheck", "internal/kv kvstore", "failover must work without etcd"},
	{"internal/globaldns/server", "internal/kv", "it faces the internet, so it has no access to etcd"},
}

// libraries confines third-party code to some folders and their subfolders.
var libraries = []struct{ prefix, folders, why string }{
	{"github.com/cilium/ebpf", "datapath", "BPF maps have one writer"},
	{"github.com/google/nftables", "tunnel", "the node's firewall has one writer"},
	{"github.com/vishvananda", "datapath tunnel internal/routedump testbed agent/internal/pathcheck/probebench", "only targets use netlink"},
	{"golang.zx2c4.com/wireguard", "tunnel", "encryption is part of the tunnel"},
	{"github.com/hashicorp/memberlist", "clustermesh/gossip", "gossip is one source among several"},
	{"go.etcd.io", "kvstore testbed/saveddata", "use internal/kv, which has a fake"},
	{"github.com/google/renameio", "internal/atomicfile", "it does not sync the directory"},
	{"k8s.io", kubernetesTypes, "Kubernetes is one source among several"},
	{"sigs.k8s.io/mcs-api", "k8s gateway", "Kubernetes is one source among several"},
	{"k8s.io/client-go", "k8s ui/uiaccess", "pass rows or API types instead of a client"},
	{"k8s.io/client-go/kubernetes", "", "it slows the start of every process; use k8s.CoreClient or the dynamic client"},
	{"sigs.k8s.io/controller-runtime", "", "client-go's informers are enough"},
	{"github.com/containernetworking", "k8s/cni", "only the plugin speaks CNI"},
	{"google.golang.org/grpc", "agent/internal clustermesh flow/hubble internal/trust kvstore lb/l7 testbed", "models do no I/O"},
	{"github.com/envoyproxy", "agent/internal/sds lb/l7/xds lb/l7/internal/extauthz", "each Envoy protocol has one package"},
	{"github.com/cilium/cilium/api/v1", "flow/hubble", "use flow's records"},
	{"github.com/cilium/cilium/pkg", "", "most of its packages import a thousand others"},
	{"github.com/chromedp", "internal/dev", "only tests need a browser"},
	{"github.com/spf13", "cmd", "only commands parse flags"},
}

const kubernetesTypes = "k8s controller gateway ui/uiaccess internal/envoyconfig internal/routepolicy " +
	"agent/internal/gateway/objects agent/internal/workloads"

// Tests are exempt from these rules, so that they can use real implementations.
// But the layers still apply to these packages, which link most of the product.
var assemblies = []string{"agent", "controller", "testbed"}
