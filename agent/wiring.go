package agent

import (
	"log/slog"

	"causeway/agent/internal/wallclock"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/identity"
)

// wire starts the agent's parts in order, and gives each what earlier ones have built.
// They are closed in reverse. TestStartOrder has the reasons for the orders that no
// dependency implies.
//
// The status lists problems in the order of their registration, which users see. Parts
// whose problems belong further down than their start have them registered here.
//
// Each part has its own copy of cfg, which has what the administrator has set. For the
// settings that the agent resolves, see effectiveConfigPart.
func wire(r *runner, cfg Config, log *slog.Logger, clock wallclock.Clock, tables *table.Tables) {
	refusals := table.NewRefusals()
	roster := clustermesh.NewRoster(tables, identity.NodeName{Cluster: cfg.Cluster.Name, Node: cfg.Node.Name})

	// Open the listeners, and reject a node that cannot run the agent. The local API's
	// socket comes before any change to the node, so that a second agent fails before
	// it touches a running one's state.
	start(r, &tablesPart{tables: tables, refusals: refusals})
	socket := start(r, &socketPart{cfg: cfg})
	start(r, &stateDirPart{cfg: cfg, log: log})
	cilium := start(r, &ciliumPart{cfg: cfg, log: log, tables: tables})
	vxlanPort := start(r, &vxlanPortPart{cfg: cfg})
	metrics := start(r, &metricsPart{cfg: cfg})
	xdsListener := start(r, &xdsListenerPart{cfg: cfg})

	// Answer the CNI plugin before etcd is needed, because etcd's volume may need a pod.
	boot := start(r, &bootPart{cfg: cfg, log: log, socket: socket.listener, cilium: cilium.ciliumSetup})

	// Connect to etcd, and determine the cluster ID and the node number, which the
	// datapath needs when it loads.
	credentials := start(r, &credentialsPart{cfg: cfg, log: log, clock: clock})
	etcd := start(r, &etcdPart{cfg: cfg, log: log, roster: roster})
	start(r, &renewalPart{cfg: cfg, renewer: credentials.keeper, store: etcd.client})
	clusterID := start(r, &clusterIDPart{cfg: cfg, log: log, store: etcd.client})
	stores := start(r, &storesPart{cfg: cfg, store: etcd.client, clusterID: clusterID.id})
	nodeNumber := start(r, &nodeNumberPart{cfg: cfg, log: log, store: etcd.client, clusterID: clusterID.id})

	// Start the companion processes and examine the network. Transit links and userspace
	// WireGuard come up while the BPF programs load.
	companions := start(r, &companionsPart{cfg: cfg, log: log})
	transit := start(r, &transitPart{cfg: cfg, log: log, cilium: cilium.ciliumSetup, transitGroup: companions.transit})
	underlay := start(r, &underlayPart{cfg: cfg, log: log, self: nodeNumber.self})
	hostGuard := start(r, &hostGuardPart{cfg: cfg, self: nodeNumber.self, underlay: underlay.underlayLink})
	wireGuard := start(r, &wireGuardPart{
		cfg: cfg, log: log, cilium: cilium.ciliumSetup, self: nodeNumber.self, wireGuardGroup: companions.wireGuard,
		underlay: underlay.underlayLink,
	})

	// Set up the kernel. The BPF programs come before encryption, because their guard
	// keeps traffic that requires it from leaving in plaintext.
	datapath := start(r, &datapathPart{
		cfg: cfg, log: log, tables: tables, cilium: cilium.ciliumSetup, self: nodeNumber.self,
		underlay: underlay.underlayLink,
	})
	routes := start(r, &routesPart{
		cfg: cfg, self: nodeNumber.self, underlay: underlay.underlayLink, bpf: datapath.bpf, device: datapath.device,
	})
	firewall := start(r, &firewallPart{
		cfg: cfg, log: log, cilium: cilium.ciliumSetup, self: nodeNumber.self, device: datapath.device,
	})
	conntrack := start(r, &conntrackPart{cfg: cfg, tables: tables, firewall: firewall.rules})
	encryption := start(r, &encryptionPart{
		cfg: cfg, log: log, tables: tables, channels: stores.channels, self: nodeNumber.self, transit: transit.client,
		underlay: underlay.underlayLink, wireGuard: wireGuard, bpf: datapath.bpf,
	})
	upkeep := start(r, &upkeepPart{
		cfg: cfg, log: log, watchCilium: cilium.watch, watchVXLANPort: vxlanPort.watch, self: nodeNumber.self,
		underlay: underlay.underlayLink, hostGuard: hostGuard, bpf: datapath.bpf, vxlan: datapath.vxlan,
		device: datapath.device, routes: routes.kernel, localAddresses: routes.locals, firewall: firewall.rules,
	})
	bigTCP := start(r, &bigTCPPart{cfg: cfg, log: log, tables: tables, device: datapath.device, upkeep: upkeep.checks})

	// Create the sources of the tables, and restore their saved state. The gateway's rows
	// come before the Services, which must not be programmed without their access controls.
	node := start(r, &nodePart{
		cfg: cfg, log: log, tables: tables, channels: stores.channels, self: nodeNumber.self,
		transitEntry: transit.entry, underlay: underlay.underlayLink, bpf: datapath.bpf, device: datapath.device,
		encryption: encryption.enc, publishKeys: &encryption.publishKeys,
	})
	localAPI := start(r, &localAPIPart{
		cfg: cfg, log: log, tables: tables, socket: socket.listener, metricsPort: metrics.port, node: node.info,
	})
	lastKnown := start(r, &lastKnownPart{
		cfg: cfg, log: log, channels: stores.channels, origin: datapath.origin, node: node.info,
		previousIncarnation: node.previousIncarnation,
	})
	gatewayObjects := start(r, &gatewayObjectsPart{
		cfg: cfg, log: log, clock: clock, tables: tables, store: etcd.client, channels: stores.channels,
	})
	gatewayRows := start(r, &gatewayRowsPart{
		cfg: cfg, log: log, tables: tables, store: etcd.client, lastKnown: lastKnown,
		gatewayObjects: gatewayObjects.objects,
	})
	services := start(r, &servicesPart{
		cfg: cfg, log: log, tables: tables, refusals: refusals, cilium: cilium.ciliumSetup, store: etcd.client,
		channels: stores.channels, localAddresses: routes.locals, upkeep: upkeep.checks, node: node.info,
		claims: node.claims, own: node.own, gatewayRows: gatewayRows.rows,
	})
	identities := start(r, &identitiesPart{
		cfg: cfg, log: log, tables: tables, store: etcd.client, clusterID: clusterID.id,
	})
	start(r, &boundariesPart{
		cfg: cfg, log: log, clock: clock, tables: tables, store: etcd.client, channels: stores.channels, node: node.info,
		balancer: services.balancer, declarer: services.declarer,
	})
	clusterDrain := start(r, &clusterDrainPart{
		cfg: cfg, log: log, clock: clock, tables: tables, store: etcd.client, channels: stores.channels,
		balancer: services.balancer,
	})

	// Prepare the watch of Kubernetes. The API server need not be reachable yet.
	kubernetes := start(r, &kubernetesPart{
		cfg: cfg, log: log, tables: tables, refusals: refusals, cilium: cilium.ciliumSetup, clusterID: clusterID.id,
		balancer: services.balancer,
	})

	// Restore the history of events, buffer flow records, and export them.
	history := start(r, &historyPart{
		cfg: cfg, log: log, clock: clock, tables: tables, balancer: services.balancer, kubernetes: kubernetes.source,
		store: etcd.client, certificates: gatewayRows.certificates,
	})
	flows := start(r, &flowsPart{
		cfg: cfg, tables: tables, channels: stores.channels, node: node.info, claims: node.claims,
		server: localAPI.server, history: history.recorder,
	})
	flowSinks := start(r, &flowSinksPart{cfg: cfg, log: log, flowBuffer: flows.buffer})
	r.problems.Register(gatewayRows.problems)

	// Prepare the path of external clients.
	gatewayPath := start(r, &gatewayPathPart{
		cfg: cfg, log: log, tables: tables, store: etcd.client, channels: stores.channels, bpf: datapath.bpf,
		device: datapath.device, localAddresses: routes.locals, upkeep: upkeep.checks, node: node.info,
		claims: node.claims, own: node.own, gatewayRows: gatewayRows.rows, kubernetes: kubernetes.source,
	})
	r.problems.Register(kubernetes.problems)
	start(r, &interfacesPart{
		log: log, bpf: datapath.bpf, encryptInCluster: node.encryptInCluster, balancer: services.balancer,
		gatewayPath: gatewayPath.path,
	})
	handover := start(r, &handoverPart{
		cfg: cfg, log: log, tables: tables, bpf: datapath.bpf, balancer: services.balancer,
		kubernetes: kubernetes.source, kubernetesSynced: kubernetes.synced,
	})

	// Restore the policies before the pods, which are admitted only once theirs apply.
	inspection := start(r, &inspectionPart{
		cfg: cfg, log: log, nodeAPI: credentials.nodeAPI, store: etcd.client, kubernetes: kubernetes.source,
	})
	policies := start(r, &policiesPart{
		cfg: cfg, log: log, clock: clock, tables: tables, cilium: cilium.ciliumSetup, store: etcd.client,
		channels: stores.channels, bpf: datapath.bpf, noTransit: datapath.noTransit, node: node.info, own: node.own,
		encryptInCluster: node.encryptInCluster, gatewayRows: gatewayRows.rows, balancer: services.balancer,
		kubernetes: kubernetes.source, gatewayPath: gatewayPath.path, inspectionKeys: inspection.keys,
		inspectionSecrets: inspection.secrets,
	})
	flowCollector := start(r, &flowCollectorPart{
		cfg: cfg, log: log, tables: tables, channels: stores.channels, bpf: datapath.bpf, node: node.info,
		balancer: services.balancer, flowBuffer: flows.buffer, flowSink: flowSinks.add, policies: policies.enforcer,
	})
	intercept := start(r, &interceptPart{
		cfg: cfg, tables: tables, channels: stores.channels, bpf: datapath.bpf, node: node.info, claims: node.claims,
		own: node.own, kubernetes: kubernetes.source,
	})
	pods := start(r, &podsPart{
		cfg: cfg, log: log, tables: tables, cilium: cilium.ciliumSetup, gate: boot.gate, store: etcd.client,
		enableBigTCP: bigTCP.addPod, node: node.info, own: node.own, allocator: identities.allocator,
		kubernetes: kubernetes.source, policies: policies.enforcer, awaitEncryption: intercept.wait,
	})
	start(r, &podUpkeepPart{upkeep: upkeep.checks, pods: pods.manager})
	start(r, &identityRenewalPart{log: log, roster: roster, allocator: identities.allocator, pods: pods.manager})
	start(r, &workloadIdentityPart{
		cfg: cfg, log: log, tables: tables, nodeAPI: credentials.nodeAPI, store: etcd.client,
		channels: stores.channels, node: node.info, balancer: services.balancer, kubernetes: kubernetes.source,
	})
	departed := start(r, &departedPart{
		cfg: cfg, log: log, tables: tables, roster: roster, nodeAPI: credentials.nodeAPI, store: etcd.client,
		kubernetes: kubernetes.source,
	})
	start(r, &externalBackendsPart{
		cfg: cfg, log: log, channels: stores.channels, own: node.own, external: node.external,
		kubernetes: kubernetes.source, pods: pods.manager,
	})

	// Create the protocols between nodes. Gossip and the path check send their probes
	// through the datapath, and the exporter announces its entries through gossip.
	probes := start(r, &probesPart{
		cfg: cfg, log: log, tables: tables, transit: transit.client, bpf: datapath.bpf, encryption: encryption.enc,
		tunnels: encryption.tunnels, tunnelPorts: encryption.ports, node: node.info,
	})
	gossip := start(r, &gossipPart{
		cfg: cfg, log: log, tables: tables, refusals: refusals, store: etcd.client, channels: stores.channels,
		node: node.info, signingKey: node.signingKey, gatewayPath: gatewayPath.path, echo: probes.echo,
		linkDown: probes.linkDown,
	})
	start(r, &nodeObjectPart{
		cfg: cfg, transit: transit.client, own: node.own, balancer: services.balancer, kubernetes: kubernetes.source,
		setNodeMarks: gatewayPath.setNode, gossip: gossip.member,
	})
	serviceStates := start(r, &serviceStatesPart{
		cfg: cfg, log: log, tables: tables, store: etcd.client, history: history.recorder, kubernetes: kubernetes.source,
	})
	export := start(r, &exportPart{
		cfg: cfg, log: log, tables: tables, boot: boot, nodeAPI: credentials.nodeAPI, store: etcd.client,
		channels: stores.channels, node: node.info, own: node.own, external: node.external,
		gatewayRows: gatewayRows.rows, balancer: services.balancer, kubernetes: kubernetes.source,
		kubernetesSynced: kubernetes.synced, handoverUnfinished: handover.unfinished, policies: policies.enforcer,
		removeDeletedNodes: departed.removeDeleted, gossip: gossip.member, publishNews: gossip.publishNews,
		exportSettled: &gossip.exportSettled, serviceStates: serviceStates.publisher,
	})
	r.problems.Register(gatewayObjects.problems, probes.problems, gossip.problems)
	pathCheck := start(r, &pathCheckPart{
		cfg: cfg, log: log, tables: tables, bpf: datapath.bpf, node: node.info, echo: probes.echo,
		links: probes.links, doubt: &probes.doubt, liveness: gossip.liveness,
	})
	start(r, &probeRepliesPart{
		echo: probes.echo, closeEcho: probes.closeEcho, links: probes.links, gossip: gossip.member,
		pathCheck: pathCheck.checker,
	})
	outages := start(r, &outagesPart{
		cfg: cfg, tables: tables, channels: stores.channels, tunnelPorts: encryption.ports, node: node.info,
		links: probes.links, linkDown: probes.linkDown, blocked: &probes.blocked, gossip: gossip.member,
		pathCheck: pathCheck.checker,
	})
	keyring := start(r, &keyringPart{
		log: log, store: etcd.client, gossip: gossip.member, ringChanged: gossip.ringChanged,
	})
	start(r, &revokedPart{cfg: cfg, store: etcd.client, liveness: gossip.liveness})
	start(r, &transitLinksPart{log: log, transit: transit.client, encryption: encryption.enc, gossip: gossip.member})

	// Create the protocol between clusters.
	peering := start(r, &peeringPart{
		cfg: cfg, log: log, clock: clock, tables: tables, refusals: refusals, cilium: cilium.ciliumSetup,
		store: etcd.client, etcd: etcd, idAssigned: clusterID.assigned, renumber: clusterID.renumber,
		channels: stores.channels, transit: transit.client, bpf: datapath.bpf, reachedIPs: datapath.reached,
		proofs: encryption.proofs, node: node.info, signingKey: node.signingKey, claims: node.claims,
		fanout: flows.mesh, flowTransport: &flows.transport, policies: policies.enforcer, askPolicy: &policies.ask,
		gossip: gossip.member, setSealSecret: gossip.setSealSecret, keyring: keyring.syncer,
	})

	// Supervise the proxies, which are configured from the Services and the policies.
	gatewayProxy := start(r, &gatewayProxyPart{
		cfg: cfg, log: log, tables: tables, channels: stores.channels, gatewayGroup: companions.gateway,
		bpf: datapath.bpf, node: node.info, gatewayRows: gatewayRows.rows, balancer: services.balancer,
		kubernetesSynced: kubernetes.synced, gatewayPath: gatewayPath.path, policies: policies.enforcer,
		flowCollector: flowCollector, roundTrips: probes.roundTrips,
	})
	start(r, &gatewayAPIPart{
		cfg: cfg, tables: tables, gatewayObjects: gatewayObjects.objects, gatewayRows: gatewayRows.rows,
		gatewayPath: gatewayPath.path, policies: policies.enforcer, gatewayOutage: gatewayProxy.outage,
		certificates: gatewayRows.certificates,
	})
	l7Proxy := start(r, &l7ProxyPart{
		cfg: cfg, log: log, tables: tables, proxyGroup: companions.proxy, bpf: datapath.bpf, node: node.info,
		gatewayRows: gatewayRows.rows, balancer: services.balancer, inspectionKeys: inspection.keys,
		policies: policies.enforcer, flowCollector: flowCollector, roundTrips: probes.roundTrips,
		gatewayProxies: gatewayProxy.proxies, feedGate: gatewayProxy.feedGate,
	})
	start(r, &restrictionsPart{
		cfg: cfg, log: log, tables: tables, cilium: cilium.ciliumSetup, channels: stores.channels, bpf: datapath.bpf,
		upkeep: upkeep.checks, own: node.own, gatewayRows: gatewayRows.rows, podProxies: l7Proxy.proxies,
	})
	start(r, &resetsPart{
		cfg: cfg, log: log, tables: tables, channels: stores.channels, bpf: datapath.bpf, node: node.info,
		balancer: services.balancer, pathCheck: pathCheck.checker, gatewayProxies: gatewayProxy.proxies,
		podProxies: l7Proxy.proxies,
	})
	start(r, &connectMovesPart{log: log, tables: tables, bpf: datapath.bpf, roundTrips: probes.roundTrips})

	// Contact other nodes, and watch the etcds. Handshakes and peers start their tasks
	// immediately, so the parts that those call, or whose callbacks they use, are above.
	prune := start(r, &prunePart{
		channels: stores.channels, transit: transit.client, tunnels: encryption.tunnels, own: node.own,
		balancer: services.balancer, kubernetes: kubernetes.source, redirectsKnown: kubernetes.redirects,
		wakeGatewayPath: gatewayPath.path.Again, pods: pods.manager, entriesComplete: gossip.complete,
	})
	followers := start(r, &followersPart{
		cfg: cfg, log: log, clock: clock, tables: tables, refusals: refusals, roster: roster,
		channels: stores.channels, transit: transit.client, origin: datapath.origin, blackholes: datapath.blackholes,
		reachedIPs: datapath.reached, claims: node.claims, own: node.own, lastKnown: lastKnown,
		gatewayRows: gatewayRows.rows, balancer: services.balancer, allocator: identities.allocator,
		exporter: export.exporter, prune: prune,
	})
	start(r, &handshakesPart{encryption: encryption.enc})
	scopes := start(r, &scopesPart{
		cfg: cfg, tables: tables, store: etcd.client, channels: stores.channels, bpf: datapath.bpf, node: node.info,
		kubernetes: kubernetes.source, kubernetesSynced: kubernetes.synced,
	})
	peers := start(r, &peersPart{
		cfg: cfg, log: log, clock: clock, tables: tables, refusals: refusals, credentials: credentials, etcd: etcd,
		channels: stores.channels, transit: transit.client, tunnelPorts: encryption.ports, node: node.info,
		claims: node.claims, own: node.own, lastKnown: lastKnown, links: probes.links, gossip: gossip.member,
		outageMonitor: outages.monitor, peering: peering.service, networks: peering.networks,
		peerWatches: &peering.watches, peerApplied: &peering.applied, prune: prune, followers: followers,
		scopes: scopes.keeper,
	})
	start(r, &clusterDrainAPIPart{drainer: clusterDrain.drainer, peers: peers.watches})

	// Serve DNS, and configure what depends on the set of peers.
	globalDNS := start(r, &globalDNSPart{
		cfg: cfg, log: log, tables: tables, store: etcd.client, channels: stores.channels, dnsGroup: companions.dns,
		kubernetesSynced: kubernetes.synced, gossip: gossip.member,
	})
	start(r, &hostDNSPart{
		cfg: cfg, log: log, tables: tables, channels: stores.channels, hostDNSGroup: companions.hostDNS,
		node: node.info, balancer: services.balancer,
	})
	start(r, &dnsDelegationPart{cfg: cfg, tables: tables, describeDNS: globalDNS.describe})
	start(r, &rosterPart{
		cfg: cfg, log: log, roster: roster, store: etcd.client, channels: stores.channels, peers: peers.watches,
	})
	start(r, &transitConfigPart{
		cfg: cfg, log: log, tables: tables, etcd: etcd, channels: stores.channels, transit: transit.client,
		transitConfigured: transit.configured, node: node.info, own: node.own, kubernetes: kubernetes.source,
		peering: peering.service,
	})

	// Apply the tables to the kernel. The saved peers are known by now, so the first prune
	// removes only the state of clusters that are no longer peers.
	start(r, &realIPsPart{
		cfg: cfg, tables: tables, channels: stores.channels, bpf: datapath.bpf, routes: routes.kernel,
		inheritedPods: routes.takeInheritedPods(), upkeep: upkeep.checks, claims: node.claims,
		handoverUnfinished: handover.unfinished,
	})
	vacate := start(r, &vacatePart{
		cfg: cfg, log: log, tables: tables, channels: stores.channels, bpf: datapath.bpf, own: node.own,
		balancer: services.balancer, awaitVacated: &pods.awaitVacated, gatewayProxies: gatewayProxy.proxies,
		podProxies: l7Proxy.proxies,
	})
	start(r, &reconcilersPart{
		log: log, tables: tables, store: etcd.client, idAssigned: clusterID.assigned, channels: stores.channels,
		numberTaken: nodeNumber.taken, bpf: datapath.bpf, routes: routes.kernel, localAddresses: routes.locals,
		encryption: encryption.enc, node: node.info, vacate: vacate.guard, vacateTargets: &vacate.targets,
	})
	start(r, &retractPart{
		cfg: cfg, log: log, tables: tables, channels: stores.channels, origin: datapath.origin, node: node.info,
		publishNews: gossip.publishNews,
	})
	start(r, &nativePart{cfg: cfg, log: log, tables: tables, bpf: datapath.bpf, node: node.info})
	start(r, &movesPart{
		log: log, tables: tables, channels: stores.channels, bpf: datapath.bpf, node: node.info, vacate: vacate.guard,
	})

	// Serve the remaining commands and APIs, and report on the node.
	start(r, &hostServicesPart{
		cfg: cfg, log: log, tables: tables, store: etcd.client, channels: stores.channels, node: node.info,
		declarer: services.declarer, pods: pods.manager,
	})
	start(r, &shutdownPart{log: log, pods: pods.manager, gossip: gossip.member})
	start(r, &uninstallPart{log: log, own: node.own})
	start(r, &joinedPart{cfg: cfg, tables: tables, store: etcd.client, channels: stores.channels})
	start(r, &nodeCIDRsPart{cfg: cfg})
	start(r, &limitationsPart{cfg: cfg, tables: tables, kubernetes: kubernetes.source})
	start(r, &effectiveConfigPart{
		cfg: cfg, cilium: cilium.ciliumSetup, clusterID: clusterID.id, underlay: underlay.underlayLink,
		wireGuardName: wireGuard.deviceName, cgroup: datapath.cgroup,
	})
	start(r, &recordingPart{channels: stores.channels, history: history.recorder, proxyView: l7Proxy.view})
	start(r, &serviceAPIPart{
		tables: tables, bpf: datapath.bpf, node: node.info, external: node.external, declarer: services.declarer,
		exporter: export.exporter, paths: outages, proxyView: l7Proxy.view, peers: peers.watches,
		fanout: flows.mesh, serviceViews: &flows.serviceViews,
	})
	start(r, &peerAPIPart{
		clock: clock, tables: tables, channels: stores.channels, transit: transit.client, node: node.info,
		history: history.recorder, gossip: gossip.member, outageMonitor: outages.monitor, peers: peers.watches,
	})
	start(r, &gossipAPIPart{
		tables: tables, node: node.info, gossip: gossip.member, drainNode: gossip.drain,
		outageMonitor: outages.monitor, peering: peering.service,
	})
	start(r, &kernelAPIPart{
		tables: tables, channels: stores.channels, bpf: datapath.bpf, device: datapath.device,
		conntrackDrops: conntrack.drops, policies: policies.enforcer,
	})
	start(r, &udpSocketsPart{log: log, tables: tables, bpf: datapath.bpf})
	start(r, &healthChecksPart{
		cfg: cfg, log: log, tables: tables, node: node.info, kubernetes: kubernetes.source,
		gatewayProxies: gatewayProxy.proxies,
	})
	start(r, &remoteAPIPart{cfg: cfg, log: log, tables: tables, server: localAPI.server, kubernetes: kubernetes.source})
	start(r, &xdsPart{
		cfg: cfg, clock: clock, tables: tables, xdsListener: xdsListener.listener, peering: peering.service,
		serverSigner: peering.signer,
	})
	start(r, &hubblePart{
		cfg: cfg, clock: clock, observer: flows.observer, peering: peering.service, serverSigner: peering.signer,
	})
	start(r, &uiPart{
		cfg: cfg, clock: clock, server: localAPI.server, peering: peering.service, serverSigner: peering.signer,
	})
	start(r, &mapMeterPart{log: log, tables: tables, bpf: datapath.bpf})
	start(r, &resourcesPart{log: log})

	// Finish the startup.
	start(r, &startedPart{cfg: cfg, log: log, finishBoot: boot.finish, bpf: datapath.bpf, device: datapath.device})
}
