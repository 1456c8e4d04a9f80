package agent

import (
	"log/slog"

	"causeway/agent/internal/wallclock"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/identity"
)

// wire returns the agent's parts in start order, each with its dependencies.
// TestStartOrder has the reasons for the orders that no dependency implies.
//
// The parts cilium, clusterID, underlay and datapath fill in the settings of cfg
// that depend on the node. The others only read it.
func wire(cfg *Config, log *slog.Logger, clock wallclock.Clock, tables *table.Tables) []part {
	refusals := table.NewRefusals()
	roster := clustermesh.NewRoster(tables, identity.NodeName{Cluster: cfg.Cluster.Name, Node: cfg.Node.Name})
	var (
		localAPI       localAPIPart
		cilium         ciliumPart
		vxlanPort      vxlanPortPart
		boot           bootPart
		credentials    credentialsPart
		store          storePart
		clusterID      clusterIDPart
		nodeNumber     nodeNumberPart
		companions     companionsPart
		transit        transitPart
		underlay       underlayPart
		hostGuard      hostGuardPart
		wireGuard      wireGuardPart
		datapath       datapathPart
		routes         routesPart
		firewall       firewallPart
		encryption     encryptionPart
		upkeep         upkeepPart
		bigTCP         bigTCPPart
		node           nodePart
		lastKnown      lastKnownPart
		services       servicesPart
		identities     identitiesPart
		flows          flowsPart
		flowSinks      flowSinksPart
		gatewayRows    gatewayRowsPart
		gatewayPath    gatewayPathPart
		kubernetes     kubernetesPart
		handover       handoverPart
		inspection     inspectionPart
		policies       policiesPart
		flowCollector  flowCollectorPart
		intercept      interceptPart
		pods           podsPart
		departed       departedPart
		export         exportPart
		gatewayObjects gatewayObjectsPart
		probes         probesPart
		gossip         gossipPart
		pathCheck      pathCheckPart
		outages        outagesPart
		keyring        keyringPart
		peering        peeringPart
		gatewayProxy   gatewayProxyPart
		l7Proxy        l7ProxyPart
		prune          prunePart
		followers      followersPart
		scopes         scopesPart
		peers          peersPart
		globalDNS      globalDNSPart
		vacate         vacatePart
		history        historyPart
	)
	return []part{
		// Open the listeners, and reject a node that cannot run the agent. The
		// local API comes before any change to the node, so that a second agent
		// fails before it touches a running one's state.
		&tablesPart{tables: tables},
		set(&localAPI, localAPIPart{cfg: cfg, log: log, clock: clock, tables: tables, refusals: refusals}),
		&stateDirPart{cfg: cfg, log: log},
		set(&cilium, ciliumPart{cfg: cfg, log: log, tables: tables}),
		set(&vxlanPort, vxlanPortPart{cfg: cfg}),
		&metricsPart{cfg: cfg, tables: tables, localAPI: &localAPI},
		&xdsPart{cfg: cfg, clock: clock, tables: tables, peering: &peering},
		set(&boot, bootPart{cfg: cfg, log: log, localAPI: &localAPI, cilium: &cilium}),

		// Connect to etcd, and determine the cluster ID and the node number,
		// which the datapath needs when it loads.
		set(&credentials, credentialsPart{cfg: cfg, log: log, clock: clock}),
		set(&store, storePart{cfg: cfg, log: log, roster: roster}),
		&renewalPart{cfg: cfg, credentials: &credentials, store: &store},
		set(&clusterID, clusterIDPart{cfg: cfg, log: log, store: &store}),
		set(&nodeNumber, nodeNumberPart{cfg: cfg, log: log, store: &store}),

		// Set up the kernel. The BPF programs come before encryption, because
		// their guard keeps traffic that requires it from leaving in plaintext.
		set(&companions, companionsPart{cfg: cfg, log: log}),
		set(&transit, transitPart{cfg: cfg, log: log, companions: &companions}),
		set(&underlay, underlayPart{cfg: cfg, log: log, nodeNumber: &nodeNumber}),
		set(&hostGuard, hostGuardPart{cfg: cfg, nodeNumber: &nodeNumber, underlay: &underlay}),
		set(&wireGuard, wireGuardPart{
			cfg: cfg, log: log, nodeNumber: &nodeNumber, underlay: &underlay, companions: &companions,
		}),
		set(&datapath, datapathPart{
			cfg: cfg, log: log, tables: tables, cilium: &cilium, nodeNumber: &nodeNumber, underlay: &underlay,
		}),
		set(&routes, routesPart{cfg: cfg, nodeNumber: &nodeNumber, datapath: &datapath}),
		set(&firewall, firewallPart{cfg: cfg, log: log, nodeNumber: &nodeNumber, datapath: &datapath}),
		&conntrackPart{cfg: cfg, tables: tables, firewall: &firewall},
		set(&encryption, encryptionPart{
			cfg: cfg, log: log, tables: tables, store: &store, nodeNumber: &nodeNumber, transit: &transit,
			underlay: &underlay, wireGuard: &wireGuard, datapath: &datapath, node: &node, peering: &peering,
		}),
		set(&upkeep, upkeepPart{
			cfg: cfg, log: log, cilium: &cilium, vxlanPort: &vxlanPort, nodeNumber: &nodeNumber,
			underlay: &underlay, datapath: &datapath, routes: &routes, firewall: &firewall, pods: &pods,
			services: &services, hostGuard: &hostGuard,
		}),
		set(&bigTCP, bigTCPPart{cfg: cfg, log: log, tables: tables, datapath: &datapath, upkeep: &upkeep}),

		// Create the sources of the tables, and restore their saved state.
		set(&node, nodePart{
			cfg: cfg, log: log, tables: tables, nodeNumber: &nodeNumber, transit: &transit, datapath: &datapath,
			encryption: &encryption, store: &store,
		}),
		set(&lastKnown, lastKnownPart{cfg: cfg, log: log, store: &store, datapath: &datapath, node: &node}),
		set(&services, servicesPart{
			cfg: cfg, log: log, tables: tables, refusals: refusals, cilium: &cilium, store: &store, routes: &routes,
			node: &node, gatewayRows: &gatewayRows,
		}),
		&interfacesPart{log: log, datapath: &datapath, services: &services, gatewayPath: &gatewayPath, node: &node},
		set(&identities, identitiesPart{
			cfg: cfg, log: log, tables: tables, roster: roster, store: &store, pods: &pods,
		}),
		&boundariesPart{cfg: cfg, tables: tables, store: &store, node: &node, services: &services},
		&clusterDrainPart{
			cfg: cfg, log: log, clock: clock, tables: tables, store: &store, services: &services, peers: &peers,
		},
		set(&flows, flowsPart{
			cfg: cfg, tables: tables, localAPI: &localAPI, store: &store, node: &node, peering: &peering,
			history: &history,
		}),
		set(&flowSinks, flowSinksPart{cfg: cfg, log: log, flows: &flows}),
		set(&gatewayRows, gatewayRowsPart{
			cfg: cfg, log: log, tables: tables, store: &store, lastKnown: &lastKnown, gatewayObjects: &gatewayObjects,
		}),
		set(&gatewayPath, gatewayPathPart{
			cfg: cfg, log: log, tables: tables, store: &store, datapath: &datapath, routes: &routes,
			upkeep: &upkeep, node: &node, gatewayRows: &gatewayRows, gossip: &gossip, gatewayProxy: &gatewayProxy,
			kubernetes: &kubernetes,
		}),
		set(&kubernetes, kubernetesPart{
			cfg: cfg, log: log, tables: tables, refusals: refusals, cilium: &cilium, transit: &transit, node: &node,
			services: &services, gossip: &gossip, gatewayPath: &gatewayPath,
		}),
		set(&handover, handoverPart{
			cfg: cfg, log: log, tables: tables, datapath: &datapath, services: &services, kubernetes: &kubernetes,
		}),
		set(&inspection, inspectionPart{
			cfg: cfg, log: log, credentials: &credentials, store: &store, kubernetes: &kubernetes,
		}),
		set(&policies, policiesPart{
			cfg: cfg, log: log, tables: tables, cilium: &cilium, store: &store, datapath: &datapath, node: &node,
			services: &services, gatewayPath: &gatewayPath, kubernetes: &kubernetes, inspection: &inspection,
			gatewayRows: &gatewayRows, peering: &peering, l7Proxy: &l7Proxy, clock: clock,
		}),
		set(&flowCollector, flowCollectorPart{
			cfg: cfg, log: log, tables: tables, store: &store, datapath: &datapath, node: &node, services: &services,
			flows: &flows, flowSinks: &flowSinks, policies: &policies,
		}),
		set(&intercept, interceptPart{
			cfg: cfg, tables: tables, store: &store, datapath: &datapath, node: &node, kubernetes: &kubernetes,
		}),
		set(&pods, podsPart{
			cfg: cfg, log: log, tables: tables, cilium: &cilium, store: &store, bigTCP: &bigTCP, node: &node,
			identities: &identities, kubernetes: &kubernetes, policies: &policies, boot: &boot, intercept: &intercept,
			vacate: &vacate,
		}),
		&workloadIdentityPart{
			cfg: cfg, log: log, tables: tables, credentials: &credentials, store: &store, services: &services,
			kubernetes: &kubernetes,
		},
		set(&departed, departedPart{
			cfg: cfg, log: log, tables: tables, roster: roster, credentials: &credentials, store: &store,
			kubernetes: &kubernetes,
		}),
		set(&export, exportPart{
			cfg: cfg, log: log, tables: tables, store: &store, services: &services, kubernetes: &kubernetes,
			policies: &policies, departed: &departed, gossip: &gossip, boot: &boot, gatewayRows: &gatewayRows,
			credentials: &credentials, node: &node, handover: &handover,
		}),
		&externalBackendsPart{cfg: cfg, log: log, store: &store, node: &node, kubernetes: &kubernetes, pods: &pods},
		set(&gatewayObjects, gatewayObjectsPart{
			cfg: cfg, log: log, tables: tables, store: &store, gatewayRows: &gatewayRows, gatewayPath: &gatewayPath,
			gatewayProxy: &gatewayProxy, policies: &policies, clock: clock,
		}),

		// Create the protocols between nodes and between clusters.
		set(&probes, probesPart{
			cfg: cfg, log: log, tables: tables, transit: &transit, datapath: &datapath, encryption: &encryption, node: &node,
			gossip: &gossip, pathCheck: &pathCheck, outages: &outages,
		}),
		set(&gossip, gossipPart{
			cfg: cfg, log: log, tables: tables, refusals: refusals, store: &store, node: &node, export: &export,
			gatewayPath: &gatewayPath, probes: &probes,
		}),
		set(&pathCheck, pathCheckPart{
			cfg: cfg, log: log, tables: tables, datapath: &datapath, node: &node, probes: &probes, gossip: &gossip,
		}),
		set(&outages, outagesPart{
			cfg: cfg, tables: tables, encryption: &encryption, node: &node, probes: &probes, pathCheck: &pathCheck,
			gossip: &gossip, store: &store,
		}),
		set(&keyring, keyringPart{log: log, store: &store, gossip: &gossip}),
		&revokedPart{cfg: cfg, store: &store, gossip: &gossip},
		&transitLinksPart{log: log, transit: &transit, encryption: &encryption, gossip: &gossip},
		set(&peering, peeringPart{
			cfg: cfg, log: log, clock: clock, tables: tables, refusals: refusals, store: &store,
			clusterID: &clusterID, transit: &transit, datapath: &datapath, node: &node, flows: &flows,
			policies: &policies, gossip: &gossip, keyring: &keyring, peers: &peers,
		}),

		// Supervise the proxies.
		set(&gatewayProxy, gatewayProxyPart{
			cfg: cfg, log: log, tables: tables, store: &store, datapath: &datapath, node: &node,
			services: &services, gatewayRows: &gatewayRows, kubernetes: &kubernetes, flowCollector: &flowCollector,
			gatewayPath: &gatewayPath, probes: &probes, companions: &companions, policies: &policies,
		}),
		set(&l7Proxy, l7ProxyPart{
			cfg: cfg, log: log, tables: tables, store: &store, datapath: &datapath, node: &node,
			services: &services, gatewayRows: &gatewayRows, inspection: &inspection, policies: &policies,
			flowCollector: &flowCollector, probes: &probes, gatewayProxy: &gatewayProxy, companions: &companions,
		}),
		&restrictionsPart{
			cfg: cfg, log: log, tables: tables, cilium: &cilium, store: &store, datapath: &datapath, upkeep: &upkeep,
			l7Proxy: &l7Proxy, node: &node, gatewayRows: &gatewayRows,
		},
		&resetsPart{
			cfg: cfg, log: log, tables: tables, datapath: &datapath, node: &node, services: &services,
			gatewayProxy: &gatewayProxy, l7Proxy: &l7Proxy, store: &store, pathCheck: &pathCheck,
		},
		&connectMovesPart{log: log, tables: tables, datapath: &datapath, probes: &probes},

		// Contact other nodes, and watch the etcds. Handshakes and peers start
		// their tasks immediately, so the parts that those call are above.
		set(&prune, prunePart{
			cfg: cfg, store: &store, transit: &transit, encryption: &encryption, node: &node, services: &services,
			kubernetes: &kubernetes, pods: &pods, gossip: &gossip, gatewayPath: &gatewayPath,
		}),
		set(&followers, followersPart{
			cfg: cfg, log: log, clock: clock, tables: tables, refusals: refusals, roster: roster, store: &store,
			transit: &transit, datapath: &datapath, node: &node, services: &services, identities: &identities,
			export: &export, prune: &prune, lastKnown: &lastKnown, gatewayRows: &gatewayRows,
		}),
		&handshakesPart{encryption: &encryption},
		set(&scopes, scopesPart{
			cfg: cfg, tables: tables, store: &store, datapath: &datapath, node: &node, kubernetes: &kubernetes,
		}),
		set(&peers, peersPart{
			cfg: cfg, log: log, clock: clock, tables: tables, refusals: refusals, credentials: &credentials,
			store: &store, transit: &transit, encryption: &encryption, node: &node, probes: &probes,
			gossip: &gossip, outages: &outages, peering: &peering, prune: &prune,
			followers: &followers, lastKnown: &lastKnown, scopes: &scopes,
		}),
		set(&globalDNS, globalDNSPart{
			cfg: cfg, log: log, tables: tables, store: &store, kubernetes: &kubernetes, companions: &companions,
			gossip: &gossip,
		}),
		&hostDNSPart{
			cfg: cfg, log: log, tables: tables, store: &store, companions: &companions, node: &node,
			services: &services,
		},
		&dnsDelegationPart{cfg: cfg, tables: tables, globalDNS: &globalDNS},
		&rosterPart{cfg: cfg, log: log, roster: roster, store: &store, peers: &peers},
		&transitConfigPart{
			cfg: cfg, log: log, tables: tables, store: &store, transit: &transit, node: &node,
			kubernetes: &kubernetes, peering: &peering,
		},

		// Apply the tables, and serve the remaining APIs.
		&realIPsPart{
			cfg: cfg, tables: tables, store: &store, datapath: &datapath, routes: &routes, upkeep: &upkeep, node: &node,
			handover: &handover,
		},
		set(&vacate, vacatePart{
			log: log, tables: tables, store: &store, datapath: &datapath, node: &node, services: &services,
			gatewayProxy: &gatewayProxy, l7Proxy: &l7Proxy,
		}),
		&reconcilersPart{
			log: log, tables: tables, store: &store, clusterID: &clusterID, nodeNumber: &nodeNumber,
			datapath: &datapath, routes: &routes, encryption: &encryption, node: &node, vacate: &vacate,
		},
		&retractPart{cfg: cfg, log: log, tables: tables, store: &store, datapath: &datapath, node: &node, gossip: &gossip},
		&nativePart{cfg: cfg, log: log, tables: tables, datapath: &datapath, node: &node},
		&movesPart{log: log, tables: tables, store: &store, datapath: &datapath, node: &node, vacate: &vacate},
		&hostServicesPart{cfg: cfg, log: log, tables: tables, store: &store, node: &node, services: &services, pods: &pods},
		&shutdownPart{log: log, pods: &pods, gossip: &gossip},
		&uninstallPart{log: log, node: &node},
		&joinedPart{cfg: cfg, tables: tables, store: &store},
		&nodeCIDRsPart{cfg: cfg},
		&limitationsPart{cfg: cfg, tables: tables, kubernetes: &kubernetes},
		set(&history, historyPart{
			cfg: cfg, log: log, clock: clock, tables: tables, store: &store, services: &services, flows: &flows,
			kubernetes: &kubernetes, l7Proxy: &l7Proxy,
		}),
		&udpSocketsPart{log: log, tables: tables, datapath: &datapath},
		&healthChecksPart{
			cfg: cfg, log: log, tables: tables, node: &node, kubernetes: &kubernetes, gatewayProxy: &gatewayProxy,
		},
		&remoteAPIPart{cfg: cfg, log: log, tables: tables, localAPI: &localAPI, kubernetes: &kubernetes},
		&hubblePart{cfg: cfg, clock: clock, flows: &flows, peering: &peering},
		&uiPart{cfg: cfg, clock: clock, localAPI: &localAPI, peering: &peering},
		&mapMeterPart{log: log, tables: tables, datapath: &datapath},
		&resourcesPart{log: log},
		&startedPart{cfg: cfg, log: log, datapath: &datapath, boot: &boot},
	}
}

// set initializes a part in place, so that others can refer to it.
func set[P any](p *P, value P) *P {
	*p = value
	return p
}
