package agent

import (
	"context"
	"log/slog"

	"causeway/agent/internal/problems"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/identity"
)

// wire returns the agent's parts in start order, each with its dependencies.
// A part can name only those above it, which have started before it and are closed
// after it. TestStartOrder has the reasons for the orders that no dependency implies.
//
// The status lists problems in the order of their registration, which users see. Parts
// whose problems belong further down than their start have them registered here.
//
// Each part has its own copy of cfg, which has what the administrator has set. For the
// settings that the agent resolves, see effectiveConfigPart.
func wire(cfg Config, log *slog.Logger, clock wallclock.Clock, tables *table.Tables) []part {
	refusals := table.NewRefusals()
	roster := clustermesh.NewRoster(tables, identity.NodeName{Cluster: cfg.Cluster.Name, Node: cfg.Node.Name})
	var parts []part

	// Open the listeners, and reject a node that cannot run the agent. The local API's
	// socket comes before any change to the node, so that a second agent fails before
	// it touches a running one's state.
	add(&parts, &tablesPart{tables: tables, refusals: refusals})
	socket := add(&parts, &socketPart{cfg: cfg})
	add(&parts, &stateDirPart{cfg: cfg, log: log})
	cilium := add(&parts, &ciliumPart{cfg: cfg, log: log, tables: tables})
	vxlanPort := add(&parts, &vxlanPortPart{cfg: cfg})
	metrics := add(&parts, &metricsPart{cfg: cfg})
	xdsListener := add(&parts, &xdsListenerPart{cfg: cfg})

	// Answer the CNI plugin before etcd is needed, because etcd's volume may need a pod.
	boot := add(&parts, &bootPart{cfg: cfg, log: log, socket: socket, cilium: cilium})

	// Connect to etcd, and determine the cluster ID and the node number, which the
	// datapath needs when it loads.
	credentials := add(&parts, &credentialsPart{cfg: cfg, log: log, clock: clock})
	etcd := add(&parts, &etcdPart{cfg: cfg, log: log, roster: roster})
	add(&parts, &renewalPart{cfg: cfg, credentials: credentials, etcd: etcd})
	clusterID := add(&parts, &clusterIDPart{cfg: cfg, log: log, etcd: etcd})
	store := add(&parts, &storePart{cfg: cfg, etcd: etcd, clusterID: clusterID})
	nodeNumber := add(&parts, &nodeNumberPart{cfg: cfg, log: log, clusterID: clusterID, store: store})

	// Start the companion processes and examine the network. Transit links and userspace
	// WireGuard come up while the BPF programs load.
	companions := add(&parts, &companionsPart{cfg: cfg, log: log})
	transit := add(&parts, &transitPart{cfg: cfg, log: log, cilium: cilium, companions: companions})
	underlay := add(&parts, &underlayPart{cfg: cfg, log: log, nodeNumber: nodeNumber})
	hostGuard := add(&parts, &hostGuardPart{cfg: cfg, nodeNumber: nodeNumber, underlay: underlay})
	wireGuard := add(&parts, &wireGuardPart{
		cfg: cfg, log: log, cilium: cilium, nodeNumber: nodeNumber, companions: companions, underlay: underlay,
	})

	// Set up the kernel. The BPF programs come before encryption, because their guard
	// keeps traffic that requires it from leaving in plaintext.
	datapath := add(&parts, &datapathPart{
		cfg: cfg, log: log, tables: tables, cilium: cilium, nodeNumber: nodeNumber, underlay: underlay,
	})
	routes := add(&parts, &routesPart{cfg: cfg, nodeNumber: nodeNumber, underlay: underlay, datapath: datapath})
	firewall := add(&parts, &firewallPart{
		cfg: cfg, log: log, cilium: cilium, nodeNumber: nodeNumber, datapath: datapath,
	})
	conntrack := add(&parts, &conntrackPart{cfg: cfg, tables: tables, firewall: firewall})
	encryption := add(&parts, &encryptionPart{
		cfg: cfg, log: log, tables: tables, store: store, nodeNumber: nodeNumber, transit: transit,
		underlay: underlay, wireGuard: wireGuard, datapath: datapath,
	})
	upkeep := add(&parts, &upkeepPart{
		cfg: cfg, log: log, cilium: cilium, vxlanPort: vxlanPort, nodeNumber: nodeNumber, underlay: underlay,
		hostGuard: hostGuard, datapath: datapath, routes: routes, firewall: firewall,
	})
	bigTCP := add(&parts, &bigTCPPart{cfg: cfg, log: log, tables: tables, datapath: datapath, upkeep: upkeep})

	// Create the sources of the tables, and restore their saved state. The gateway's rows
	// come before the Services, which must not be programmed without their access controls.
	node := add(&parts, &nodePart{
		cfg: cfg, log: log, tables: tables, store: store, nodeNumber: nodeNumber, transit: transit,
		underlay: underlay, datapath: datapath, encryption: encryption,
	})
	localAPI := add(&parts, &localAPIPart{
		cfg: cfg, log: log, tables: tables, socket: socket, metrics: metrics, node: node,
	})
	lastKnown := add(&parts, &lastKnownPart{cfg: cfg, log: log, store: store, datapath: datapath, node: node})
	gatewayObjects := add(&parts, &gatewayObjectsPart{cfg: cfg, log: log, clock: clock, tables: tables, store: store})
	gatewayRows := add(&parts, &gatewayRowsPart{
		cfg: cfg, log: log, tables: tables, store: store, lastKnown: lastKnown, gatewayObjects: gatewayObjects,
	})
	services := add(&parts, &servicesPart{
		cfg: cfg, log: log, tables: tables, refusals: refusals, cilium: cilium, store: store, routes: routes,
		upkeep: upkeep, node: node, gatewayRows: gatewayRows,
	})
	identities := add(&parts, &identitiesPart{cfg: cfg, log: log, tables: tables, clusterID: clusterID, store: store})
	add(&parts, &boundariesPart{cfg: cfg, tables: tables, store: store, node: node, services: services})
	clusterDrain := add(&parts, &clusterDrainPart{
		cfg: cfg, log: log, clock: clock, tables: tables, store: store, services: services,
	})

	// Prepare the watch of Kubernetes. The API server need not be reachable yet.
	kubernetes := add(&parts, &kubernetesPart{
		cfg: cfg, log: log, tables: tables, refusals: refusals, cilium: cilium, clusterID: clusterID,
		services: services,
	})

	// Restore the history of events, buffer flow records, and export them.
	history := add(&parts, &historyPart{
		cfg: cfg, log: log, clock: clock, tables: tables, services: services, kubernetes: kubernetes,
	})
	flows := add(&parts, &flowsPart{
		cfg: cfg, tables: tables, store: store, node: node, localAPI: localAPI, history: history,
	})
	flowSinks := add(&parts, &flowSinksPart{cfg: cfg, log: log, flows: flows})
	report(&parts, gatewayRows.problems)

	// Prepare the path of external clients.
	gatewayPath := add(&parts, &gatewayPathPart{
		cfg: cfg, log: log, tables: tables, store: store, datapath: datapath, routes: routes, upkeep: upkeep,
		node: node, gatewayRows: gatewayRows, kubernetes: kubernetes,
	})
	report(&parts, kubernetes.problems)
	add(&parts, &interfacesPart{log: log, datapath: datapath, node: node, services: services, gatewayPath: gatewayPath})
	handover := add(&parts, &handoverPart{
		cfg: cfg, log: log, tables: tables, datapath: datapath, services: services, kubernetes: kubernetes,
	})

	// Restore the policies before the pods, which are admitted only once theirs apply.
	inspection := add(&parts, &inspectionPart{
		cfg: cfg, log: log, credentials: credentials, store: store, kubernetes: kubernetes,
	})
	policies := add(&parts, &policiesPart{
		cfg: cfg, log: log, clock: clock, tables: tables, cilium: cilium, store: store, datapath: datapath,
		node: node, gatewayRows: gatewayRows, services: services, kubernetes: kubernetes, gatewayPath: gatewayPath,
		inspection: inspection,
	})
	flowCollector := add(&parts, &flowCollectorPart{
		cfg: cfg, log: log, tables: tables, store: store, datapath: datapath, node: node, services: services,
		flows: flows, flowSinks: flowSinks, policies: policies,
	})
	intercept := add(&parts, &interceptPart{
		cfg: cfg, tables: tables, store: store, datapath: datapath, node: node, kubernetes: kubernetes,
	})
	pods := add(&parts, &podsPart{
		cfg: cfg, log: log, tables: tables, cilium: cilium, boot: boot, store: store, bigTCP: bigTCP, node: node,
		identities: identities, kubernetes: kubernetes, policies: policies, intercept: intercept,
	})
	add(&parts, &podUpkeepPart{upkeep: upkeep, pods: pods})
	add(&parts, &identityRenewalPart{log: log, roster: roster, identities: identities, pods: pods})
	add(&parts, &workloadIdentityPart{
		cfg: cfg, log: log, tables: tables, credentials: credentials, store: store, node: node, services: services,
		kubernetes: kubernetes,
	})
	departed := add(&parts, &departedPart{
		cfg: cfg, log: log, tables: tables, roster: roster, credentials: credentials, store: store,
		kubernetes: kubernetes,
	})
	add(&parts, &externalBackendsPart{cfg: cfg, log: log, store: store, node: node, kubernetes: kubernetes, pods: pods})

	// Create the protocols between nodes. Gossip and the path check send their probes
	// through the datapath, and the exporter announces its entries through gossip.
	probes := add(&parts, &probesPart{
		cfg: cfg, log: log, tables: tables, transit: transit, datapath: datapath, encryption: encryption, node: node,
	})
	gossip := add(&parts, &gossipPart{
		cfg: cfg, log: log, tables: tables, refusals: refusals, store: store, node: node, gatewayPath: gatewayPath,
		probes: probes,
	})
	add(&parts, &nodeObjectPart{
		cfg: cfg, transit: transit, node: node, services: services, kubernetes: kubernetes, gatewayPath: gatewayPath,
		gossip: gossip,
	})
	export := add(&parts, &exportPart{
		cfg: cfg, log: log, tables: tables, boot: boot, credentials: credentials, store: store, node: node,
		gatewayRows: gatewayRows, services: services, kubernetes: kubernetes, handover: handover, policies: policies,
		departed: departed, gossip: gossip,
	})
	report(&parts, gatewayObjects.problems, probes.problems, gossip.problems)
	pathCheck := add(&parts, &pathCheckPart{
		cfg: cfg, log: log, tables: tables, datapath: datapath, node: node, probes: probes, gossip: gossip,
	})
	add(&parts, &probeRepliesPart{probes: probes, gossip: gossip, pathCheck: pathCheck})
	outages := add(&parts, &outagesPart{
		cfg: cfg, tables: tables, store: store, encryption: encryption, node: node, probes: probes, gossip: gossip,
		pathCheck: pathCheck,
	})
	keyring := add(&parts, &keyringPart{log: log, store: store, gossip: gossip})
	add(&parts, &revokedPart{cfg: cfg, store: store, gossip: gossip})
	add(&parts, &transitLinksPart{log: log, transit: transit, encryption: encryption, gossip: gossip})

	// Create the protocol between clusters.
	peering := add(&parts, &peeringPart{
		cfg: cfg, log: log, clock: clock, tables: tables, refusals: refusals, etcd: etcd, clusterID: clusterID,
		store: store, transit: transit, datapath: datapath, encryption: encryption, node: node, flows: flows,
		policies: policies, gossip: gossip, keyring: keyring,
	})

	// Supervise the proxies, which are configured from the Services and the policies.
	gatewayProxy := add(&parts, &gatewayProxyPart{
		cfg: cfg, log: log, tables: tables, store: store, companions: companions, datapath: datapath, node: node,
		gatewayRows: gatewayRows, services: services, kubernetes: kubernetes, gatewayPath: gatewayPath,
		policies: policies, flowCollector: flowCollector, probes: probes,
	})
	add(&parts, &gatewayAPIPart{
		cfg: cfg, tables: tables, gatewayObjects: gatewayObjects, gatewayRows: gatewayRows, gatewayPath: gatewayPath,
		policies: policies, gatewayProxy: gatewayProxy,
	})
	l7Proxy := add(&parts, &l7ProxyPart{
		cfg: cfg, log: log, tables: tables, companions: companions, datapath: datapath, node: node,
		gatewayRows: gatewayRows, services: services, inspection: inspection, policies: policies,
		flowCollector: flowCollector, probes: probes, gatewayProxy: gatewayProxy,
	})
	add(&parts, &restrictionsPart{
		cfg: cfg, log: log, tables: tables, cilium: cilium, store: store, datapath: datapath, upkeep: upkeep,
		node: node, gatewayRows: gatewayRows, l7Proxy: l7Proxy,
	})
	add(&parts, &resetsPart{
		cfg: cfg, log: log, tables: tables, store: store, datapath: datapath, node: node, services: services,
		pathCheck: pathCheck, gatewayProxy: gatewayProxy, l7Proxy: l7Proxy,
	})
	add(&parts, &connectMovesPart{log: log, tables: tables, datapath: datapath, probes: probes})

	// Contact other nodes, and watch the etcds. Handshakes and peers start their tasks
	// immediately, so the parts that those call, or whose callbacks they use, are above.
	prune := add(&parts, &prunePart{
		store: store, transit: transit, encryption: encryption, node: node, services: services,
		kubernetes: kubernetes, gatewayPath: gatewayPath, pods: pods, gossip: gossip,
	})
	followers := add(&parts, &followersPart{
		cfg: cfg, log: log, clock: clock, tables: tables, refusals: refusals, roster: roster, store: store,
		transit: transit, datapath: datapath, node: node, lastKnown: lastKnown, gatewayRows: gatewayRows,
		services: services, identities: identities, export: export, prune: prune,
	})
	add(&parts, &handshakesPart{encryption: encryption})
	scopes := add(&parts, &scopesPart{
		cfg: cfg, tables: tables, store: store, datapath: datapath, node: node, kubernetes: kubernetes,
	})
	peers := add(&parts, &peersPart{
		cfg: cfg, log: log, clock: clock, tables: tables, refusals: refusals, credentials: credentials, etcd: etcd,
		store: store, transit: transit, encryption: encryption, node: node, lastKnown: lastKnown, probes: probes,
		gossip: gossip, outages: outages, peering: peering, prune: prune, followers: followers, scopes: scopes,
	})
	add(&parts, &clusterDrainAPIPart{clusterDrain: clusterDrain, peers: peers})

	// Serve DNS, and configure what depends on the set of peers.
	globalDNS := add(&parts, &globalDNSPart{
		cfg: cfg, log: log, tables: tables, store: store, companions: companions, kubernetes: kubernetes,
		gossip: gossip,
	})
	add(&parts, &hostDNSPart{
		cfg: cfg, log: log, tables: tables, store: store, companions: companions, node: node, services: services,
	})
	add(&parts, &dnsDelegationPart{cfg: cfg, tables: tables, globalDNS: globalDNS})
	add(&parts, &rosterPart{cfg: cfg, log: log, roster: roster, store: store, peers: peers})
	add(&parts, &transitConfigPart{
		cfg: cfg, log: log, tables: tables, etcd: etcd, store: store, transit: transit, node: node,
		kubernetes: kubernetes, peering: peering,
	})

	// Apply the tables to the kernel. The saved peers are known by now, so the first prune
	// removes only the state of clusters that are no longer peers.
	add(&parts, &realIPsPart{
		cfg: cfg, tables: tables, store: store, datapath: datapath, routes: routes, upkeep: upkeep, node: node,
		handover: handover,
	})
	vacate := add(&parts, &vacatePart{
		log: log, tables: tables, store: store, datapath: datapath, node: node, services: services, pods: pods,
		gatewayProxy: gatewayProxy, l7Proxy: l7Proxy,
	})
	add(&parts, &reconcilersPart{
		log: log, tables: tables, clusterID: clusterID, store: store, nodeNumber: nodeNumber, datapath: datapath,
		routes: routes, encryption: encryption, node: node, vacate: vacate,
	})
	add(&parts, &retractPart{
		cfg: cfg, log: log, tables: tables, store: store, datapath: datapath, node: node, gossip: gossip,
	})
	add(&parts, &nativePart{cfg: cfg, log: log, tables: tables, datapath: datapath, node: node})
	add(&parts, &movesPart{log: log, tables: tables, store: store, datapath: datapath, node: node, vacate: vacate})

	// Serve the remaining commands and APIs, and report on the node.
	add(&parts, &hostServicesPart{
		cfg: cfg, log: log, tables: tables, store: store, node: node, services: services, pods: pods,
	})
	add(&parts, &shutdownPart{log: log, pods: pods, gossip: gossip})
	add(&parts, &uninstallPart{log: log, node: node})
	add(&parts, &joinedPart{cfg: cfg, tables: tables, store: store})
	add(&parts, &nodeCIDRsPart{cfg: cfg})
	add(&parts, &limitationsPart{cfg: cfg, tables: tables, kubernetes: kubernetes})
	add(&parts, &effectiveConfigPart{
		cfg: cfg, cilium: cilium, clusterID: clusterID, underlay: underlay, wireGuard: wireGuard, datapath: datapath,
	})
	add(&parts, &recordingPart{store: store, history: history, l7Proxy: l7Proxy})
	add(&parts, &serviceAPIPart{
		tables: tables, datapath: datapath, node: node, services: services, export: export, outages: outages,
		l7Proxy: l7Proxy, peers: peers,
	})
	add(&parts, &peerAPIPart{
		clock: clock, tables: tables, store: store, transit: transit, node: node, history: history, gossip: gossip,
		outages: outages, peers: peers,
	})
	add(&parts, &gossipAPIPart{tables: tables, gossip: gossip, outages: outages, peering: peering})
	add(&parts, &kernelAPIPart{
		tables: tables, store: store, datapath: datapath, conntrack: conntrack, policies: policies,
	})
	add(&parts, &udpSocketsPart{log: log, tables: tables, datapath: datapath})
	add(&parts, &healthChecksPart{
		cfg: cfg, log: log, tables: tables, node: node, kubernetes: kubernetes, gatewayProxy: gatewayProxy,
	})
	add(&parts, &remoteAPIPart{cfg: cfg, log: log, tables: tables, localAPI: localAPI, kubernetes: kubernetes})
	add(&parts, &xdsPart{cfg: cfg, clock: clock, tables: tables, xdsListener: xdsListener, peering: peering})
	add(&parts, &hubblePart{cfg: cfg, clock: clock, flows: flows, peering: peering})
	add(&parts, &uiPart{cfg: cfg, clock: clock, localAPI: localAPI, peering: peering})
	add(&parts, &mapMeterPart{log: log, tables: tables, datapath: datapath})
	add(&parts, &resourcesPart{log: log})

	// Finish the startup.
	add(&parts, &startedPart{cfg: cfg, log: log, boot: boot, datapath: datapath})

	return parts
}

// add appends a part to the list, and returns it for the parts that depend on it.
func add[P part](parts *[]part, p P) P {
	*parts = append(*parts, p)
	return p
}

// report registers checks of earlier parts at this point of the list.
func report(parts *[]part, checks ...problems.Check) { add(parts, &reportPart{checks: checks}) }

type reportPart struct {
	noClose
	checks []problems.Check
}

func (p *reportPart) Start(_ context.Context, r *runner) error {
	r.problems.Register(p.checks...)
	return nil
}
