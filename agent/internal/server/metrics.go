package server

import (
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"

	"causeway/agent/internal/sections"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/observe/api"
)

// Metrics. Label cardinality is bounded: nodes and clusters are those of the
// mesh, and all other values come from fixed sets.
var (
	metricInfo = describe("info", "Agent version and configuration. Always 1.",
		"local_cluster", "node", "version", "encryption", "device_kind")
	metricProblems = describe("problems", "Number of problems reported by clustermesh status.")
	metricDrops    = describe("dropped_packets_total",
		"Packets dropped by the datapath since its BPF maps were created.", "reason", "direction")
	metricDropBytes = describe("dropped_bytes_total",
		"Bytes dropped by the datapath since its BPF maps were created.", "reason", "direction")
	metricRows    = describe("table_rows", "Table rows by reconciliation status.", "table", "status")
	metricAlive   = describe("nodes", "Nodes by cluster and liveness state.", "node_cluster", "state")
	metricPeers   = describe("peer_connected", "1 if traffic to and from the peer cluster is flowing.", "peer_cluster")
	metricPathMTU = describe("path_mtu_bytes", "Measured path MTU for pod traffic to a cluster, in bytes.",
		"peer_cluster")
	metricTunnels = describe("tunnel_mode", "1 for the current mode of the tunnel to a node, 0 for other modes.",
		"node_cluster", "node", "mode")
	metricTunnelMTU = describe("tunnel_mtu_bytes", "MTU for pod traffic to a node, in bytes.", "node_cluster", "node")
	metricHandshake = describe("wireguard_handshake_age_seconds",
		"Seconds since the last handshake with a node. Absent until the first.", "node_cluster", "node")
	metricSession     = describe("wireguard_session", "1 if there is a session with a node.", "node_cluster", "node")
	metricReceived    = describe("wireguard_received_bytes_total", "Bytes received from a node.", "node_cluster", "node")
	metricTransmitted = describe("wireguard_transmitted_bytes_total", "Bytes sent to a node.", "node_cluster", "node")
	metricDevices     = describe("wireguard_device", "1 for each WireGuard device. There are two during key rotation.",
		"device", "kind")
	metricDeviceDrops = describe("wireguard_device_dropped_packets_total",
		"Packets dropped by a WireGuard device. The kernel omits those that overflow its encryption queues.",
		"device", "direction")
	metricKeyAge    = describe("wireguard_key_age_seconds", "Age of a device's key, in seconds.", "device")
	metricRotations = describe("wireguard_rotations_total", "Completed key rotations.")
	metricRotating  = describe("wireguard_rotating", "1 while this node's key is being rotated.")
	metricFallbacks = describe("l7_fallbacks_total",
		"Connections to L7 Services balanced at L4 because no proxy was available.")
	metricWireGuardRepairs = describe("wireguard_repairs_total", "Repairs of externally modified WireGuard state.",
		"what")
	metricNetworkRepairs = describe("repairs_total",
		"Repairs of externally modified network state, excluding WireGuard.",
		"what")
	metricResets = describe("dead_backend_resets_total",
		"Connections reset because their backend's node or cluster was dead, by path: socket, external or proxy.",
		"path")
	metricFailbackResets = describe("failback_resets_total",
		"Connections reset because a strict failover order has left their cluster, by path: socket, external or proxy.",
		"path")
	metricConnectMoves = describe("connect_moves_total",
		"SYNs of this node's pods that moved to another backend, by what the previous one did: refused or silent.",
		"service", "cause")
	metricAnnounced = describe("address_announced",
		"1 if this node responds to ARP or NDP for a load balancer address, otherwise 0.", "address")
	metricRouting = describe("routing_nodes",
		"With hybrid routing, the cluster's other nodes by the path of pod traffic: native or tunnel.", "path")
	metricRoutingFallbacks = describe("routing_fallbacks_total",
		"Native paths that failed and fell back to the tunnel. Each IP family counts.")
	tunnelModes        = []identity.TunnelMode{identity.TunnelWireGuard, identity.TunnelPlain, identity.TunnelClosed}
	metricDescriptions = []*prometheus.Desc{
		metricInfo, metricProblems, metricDrops, metricDropBytes, metricRows, metricAlive, metricPeers, metricPathMTU,
		metricTunnels, metricTunnelMTU, metricRouting, metricRoutingFallbacks,
		metricHandshake, metricSession, metricReceived, metricTransmitted, metricDevices, metricDeviceDrops,
		metricKeyAge, metricRotations, metricRotating,
		metricWireGuardRepairs, metricNetworkRepairs, metricFallbacks, metricResets, metricFailbackResets, metricAnnounced,
		metricRoundTrip, metricLost, metricLag, metricStores, metricMembers, metricCerts, metricBackends,
		metricPath, metricTransitUp, metricTransitNodes, metricTransitLinks, metricTransitBytes, metricTransitDenied,
		metricHubState, metricHubBytes, metricHubStreams,
		metricMapEntries, metricMapCapacity, metricMapWaiting, metricUnreachable, metricWatched, metricProbes,
		metricSVIDRequests, metricSVIDs, metricSVIDExpiry, metricWorkloadCA, metricTrustRoots, metricSVIDRejected,
		metricConnectMoves,
		metricWorkloadCARenewal, metricJWTRequests, metricFailedOver, metricFailovers, metricCertExpiring,
	}
)

func describe(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("causeway_"+name, help, labels, nil)
}

// snapshot is the API state from which metrics are derived.
type snapshot struct {
	sections.Readings
	status   api.Status
	backends map[serviceCluster]int
	now      time.Time
}

// collector derives metrics from a new snapshot on each scrape.
type collector struct{ snapshot func() (snapshot, error) }

// Describe implements prometheus.Collector.
func (c collector) Describe(out chan<- *prometheus.Desc) {
	for _, d := range metricDescriptions {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (c collector) Collect(out chan<- prometheus.Metric) {
	s, err := c.snapshot()
	if err != nil {
		out <- prometheus.NewInvalidMetric(metricInfo, err)
		return
	}
	e := emitter(out)
	e.agent(s)
	e.mesh(s)
	e.failovers(s)
	e.gatewayCertificates(s)
	e.pathCheck(&s.status)
	e.transit(&s.status)
	e.maps(s.status.Maps)
	e.resources(s.status.Resources)
	e.companions(s.status.Companions)
	e.delegations(s.status.DNSDelegations)
	e.encryption(s)
	if r := s.status.Routing; r != nil {
		e.gauge(metricRouting, float64(r.Native), "native")
		e.gauge(metricRouting, float64(r.Tunneled), "tunnel")
		e.counter(metricRoutingFallbacks, r.Fallbacks)
	}
	for path, n := range s.Resets {
		e.counter(metricResets, n, path)
	}
	for path, n := range s.Failbacks {
		e.counter(metricFailbackResets, n, path)
	}
	for service, moves := range s.Moves {
		e.counter(metricConnectMoves, moves.Refused, service.String(), "refused")
		e.counter(metricConnectMoves, moves.Silent, service.String(), "silent")
	}
	e.workloadIdentity(s.Workloads, s.now)
}

type emitter chan<- prometheus.Metric

func (e emitter) gauge(d *prometheus.Desc, value float64, labels ...string) {
	e <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
}

func (e emitter) counter(d *prometheus.Desc, value uint64, labels ...string) {
	e <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(value), labels...)
}

// flag is a gauge of 0 or 1.
func (e emitter) flag(d *prometheus.Desc, value bool, labels ...string) {
	if value {
		e.gauge(d, 1, labels...)
	} else {
		e.gauge(d, 0, labels...)
	}
}

func (e emitter) agent(s snapshot) {
	e.gauge(metricInfo, 1, s.status.Cluster, s.status.Node, s.status.Version, string(s.Encryption.Mode),
		s.status.Encryption.Kind)
	e.gauge(metricProblems, float64(len(s.status.Problems)))
	for _, d := range s.Drops {
		e.counter(metricDrops, d.Packets, d.Reason, d.Direction)
		e.counter(metricDropBytes, d.Bytes, d.Reason, d.Direction)
	}
	for name, t := range s.status.Tables {
		e.gauge(metricRows, float64(t.Rows-t.Pending-t.Errors), name, "done")
		e.gauge(metricRows, float64(t.Pending), name, "pending")
		e.gauge(metricRows, float64(t.Errors), name, "error")
	}
	e.counter(metricFallbacks, s.status.L7.Fallbacks)
	for _, a := range s.status.Announcements {
		e.flag(metricAnnounced, a.Node == s.status.Node, a.Address.String())
	}
	states := map[[2]string]int{}
	for _, n := range s.status.Gossip.Nodes {
		states[[2]string{n.Cluster, string(n.State)}]++
	}
	for of, n := range states {
		e.gauge(metricAlive, float64(n), of[0], of[1])
	}
	for _, p := range s.status.Peers {
		e.flag(metricPeers, p.State == string(records.Connected), p.Name)
		if p.Out.MTU > 0 {
			e.gauge(metricPathMTU, float64(p.Out.MTU), p.Name)
		}
	}
}

func (e emitter) encryption(s snapshot) {
	for _, n := range s.Encryption.Nodes {
		for _, mode := range tunnelModes {
			e.flag(metricTunnels, n.Mode == mode, n.Cluster, n.Node, string(mode))
		}
		e.gauge(metricTunnelMTU, float64(n.MTU), n.Cluster, n.Node)
		if n.Mode != identity.TunnelWireGuard {
			continue
		}
		if !n.Handshake.IsZero() {
			e.gauge(metricHandshake, s.now.Sub(n.Handshake).Seconds(), n.Cluster, n.Node)
		}
		e.flag(metricSession, n.Session, n.Cluster, n.Node)
		e.counter(metricReceived, n.Received, n.Cluster, n.Node)
		e.counter(metricTransmitted, n.Transmitted, n.Cluster, n.Node)
	}
	for _, d := range s.Encryption.Devices {
		e.gauge(metricDevices, 1, d.Name, d.Kind)
		e.counter(metricDeviceDrops, d.DroppedReceive, d.Name, "ingress")
		e.counter(metricDeviceDrops, d.DroppedTransmit, d.Name, "egress")
		if !d.Made.IsZero() {
			e.gauge(metricKeyAge, s.now.Sub(d.Made).Seconds(), d.Name)
		}
	}
	e.counter(metricRotations, s.Encryption.Rotations)
	e.flag(metricRotating, s.Encryption.Rotation != nil)
	for what, n := range s.Encryption.Repairs {
		e.counter(metricWireGuardRepairs, n, what)
	}
	for what, n := range s.Repairs {
		e.counter(metricNetworkRepairs, n, what)
	}
}

// metricsHandler serves metrics in Prometheus' text format, including those of
// the agent's process and those returned by more.
func metricsHandler(collect func() (snapshot, error), more ...func() []*dto.MetricFamily) http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collector{collect}, collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	all := prometheus.Gatherers{registry}
	for _, m := range more {
		all = append(all, prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return m(), nil }))
	}
	return promhttp.HandlerFor(all, promhttp.HandlerOpts{
		ErrorHandling: promhttp.HTTPErrorOnError, MaxRequestsInFlight: 4,
		EnableOpenMetrics: true, // Prometheus requests it, and exemplars need it
	})
}

// snapshot collects the state for metrics.
func (s *Server) snapshot() (out snapshot, err error) {
	out.now = time.Now()
	if out.status, _, err = s.status(); err != nil {
		return out, err
	}
	if x := out.status.Exporter; x == nil || x.Self {
		out.backends = countActiveBackends(s.read(), s.Tables)
	}

	out.Readings, err = s.Sections.Read()
	return out, err
}
