// Package settings declares the sections that an agent's configuration and the Helm chart's
// values have in common.
//
// A field's comment starts with its entry in the configuration reference. The markers below
// that declare its installation option, as described in package k8s/install.
package settings

import (
	"net/netip"

	"causeway/observe/flow"
	"causeway/policy"
)

// Policy has the policy mode, which should be the same on all nodes.
type Policy struct {
	// The [policy mode](default-deny.md#policy-modes): default, always to isolate pods without a
	// policy too, or never to ignore policies. If unset, it is default, or Cilium's
	// mode alongside Cilium.
	//
	// --policy-mode: network policy `MODE`: default, always or never; if empty, Cilium's mode or else default
	// +doc: default, always to isolate pods without a policy too, or never to ignore policies. If empty, it is
	//   default, or Cilium's mode alongside Cilium
	// +stored: policyMode
	// +agent: policy.mode
	// +pattern: "default|always|never"
	// +want: default, always or never
	Mode policy.Enforcement `json:"mode,omitempty"`

	// Reports the traffic that policies or the mode would deny, and allows it.
	// Default false.
	//
	// --policy-audit: report the traffic that network policies would deny, and allow it
	// +stored: policyAudit
	// +agent: policy.audit
	// +default: false
	Audit bool `json:"audit,omitempty"`
}

// Masquerade configures source NAT. In chained mode the primary CNI plugin masquerades instead.
type Masquerade struct {
	// Source-NAT pod traffic that leaves the mesh to the node's IP. If false,
	// external hosts need routes to the pod CIDRs. Default true.
	//
	// --masquerade: SNAT pod traffic that leaves the mesh
	// +default: true
	Enabled *bool `json:"enabled,omitempty"`

	// Masquerade TCP [in BPF](cni.md#bpf-masquerading),
	// which bypasses the node's nftables and iptables rules. Default false.
	//
	// --masquerade-bpf: SNAT TCP in BPF, bypassing the nodes' firewalls
	// +default: false
	BPF bool `json:"bpf,omitempty"`

	// Destination CIDRs that can route to pods and need no masquerading, such
	// as [192.0.2.0/24]. Default: none.
	//
	// --masquerade-exclude: destination `CIDRS` to exempt from SNAT
	Exclude []netip.Prefix `json:"exclude,omitempty"`
}

// LoadBalancer configures node ports, load balancer IPs and external IPs.
type LoadBalancer struct {
	// How a backend is selected for external clients, unless a Service's annotation
	// says otherwise: random or [maglev](services.md#maglev). Default random.
	//
	// --lb-algorithm: `ALGORITHM` that selects external clients' backends, unless a Service has its own:
	//   random or maglev
	// +doc: random (default) or maglev, for external clients. A Service's annotation
	//   service.cilium.io/lb-algorithm overrides it; see docs/use/annotations.md
	// +agent: loadBalancer.algorithm
	// +default: "random"
	// +omitDefault
	// +pattern: "random|maglev"
	// +want: random or maglev
	Algorithm string `json:"algorithm,omitempty"`

	// Do not serve the [externalIPs](services.md#external-ips) of Kubernetes
	// Services. Not available in chained mode. Default false.
	//
	// --ignore-external-ips: do not serve the externalIPs of Services, which can divert any address's traffic;
	//   cni mode only
	// +default: false
	// +agent: loadBalancer.ignoreExternalIPs
	IgnoreExternalIPs bool `json:"ignoreExternalIPs,omitempty"`

	// Names of [L3 interfaces](services.md#l3-interfaces), such as tailscale0 or wg0,
	// that serve external clients too. Not available in chained mode. Default: none.
	//
	// --l3-interfaces: `NAMES` of L3 interfaces, such as tailscale0, that serve node ports too; cni mode only
	// +agent: loadBalancer.l3Interfaces
	// +schema: ArrayOf(Matching(InterfacePattern))
	L3Interfaces []string `json:"l3Interfaces,omitempty"`
}

// Flows configures flow records. OTLP has the settings of the collector, whose credentials are
// files for an agent, and Secrets for an installation.
type Flows[OTLP any] struct {
	// Record flows on this node. If false, the datapath and the proxies skip
	// that work, and the node's traffic is visible only at its other end.
	// Default true.
	//
	// --flows: record flows
	// +default: true
	// +omitDefault
	Enabled *bool `json:"enabled,omitempty"`

	// Number of recent records that the node keeps, 128 to 1048576. Each takes
	// about 1 KiB of memory. Default 8192.
	//
	// --flow-buffer: flow `RECORDS` that each node keeps
	// +default: 8192
	// +omitDefault
	// +min: 128
	// +max: 1 << 20
	Buffer int `json:"buffer,omitempty"`

	// Maximum number of series per flow metric, 64 to 65536. Further label values
	// are reported as "other". Default 1024.
	//
	// --flow-metric-series: maximum `SERIES` of each flow metric on a node
	// +default: 1024
	// +omitDefault
	// +min: 64
	// +max: 1 << 16
	MetricSeries int `json:"metricSeries,omitempty"`

	// Share L7 details with a peer for traffic between its cluster and this node:
	// the hosts, paths, routes and trace IDs of requests, and DNS queries. Default
	// false: the peer sees only a request's method, status and latency.
	//
	// --flow-share-requests: show peers the paths, trace IDs and DNS names of their traffic
	// +default: false
	ShareRequests bool `json:"shareRequests,omitempty"`

	// Export of this node's records. Default: none.
	Export FlowExport[OTLP] `json:"export,omitzero"`
}

// FlowExport configures the export of flow records.
type FlowExport[OTLP any] struct {
	// Export to rotating JSON-lines files.
	File FlowFile `json:"file,omitzero"`

	// Export as OpenTelemetry logs over OTLP/gRPC.
	OTLP OTLP `json:"otlp,omitzero"`

	// Export only records that match one of these
	// [filters](monitoring.md#filters). Default: all records.
	//
	// --flow-include: export only flows that match a `FILTER`, such as '{verdicts: [dropped]}'; repeatable
	// +repeatable
	Include []flow.Filter `json:"include,omitempty"`

	// Do not export records that match one of these filters. Default: none.
	//
	// --flow-exclude: do not export flows that match a `FILTER`; repeatable
	// +repeatable
	Exclude []flow.Filter `json:"exclude,omitempty"`
}

// FlowFile configures the export to files.
type FlowFile struct {
	// Absolute path of the current file. Rotated files are next to it, with a
	// timestamp in their name. Default: disabled.
	//
	// --flow-file: export flows to this `PATH` on each node; empty stops that
	// +resets: flows.export.file
	// +pattern: `(/[A-Za-z0-9_][A-Za-z0-9._-]*){2,}`
	// +want: the path of a file on nodes, such as /var/log/causeway/flows.json
	Path string `json:"path,omitempty"`

	// Line format: hubble, which the hubble CLI can replay, or causeway, which
	// is smaller and includes byte counts. Default hubble.
	//
	// --flow-file-format: `FORMAT` of the file: hubble or causeway
	// +default: "hubble"
	// +pattern: "hubble|causeway"
	// +want: hubble or causeway
	Format string `json:"format,omitempty"`

	// Size in MiB at which the file is rotated. Default 10.
	//
	// --flow-file-size: size in `MIB` at which the file is rotated
	// +default: 10
	// +min: 1
	// +max: 1 << 20
	MaxSize int `json:"maxSize,omitempty"`

	// Number of rotated files to keep. Default 5.
	//
	// --flow-file-backups: rotated `FILES` to keep
	// +default: 5
	// +min: 1
	// +max: 1 << 20
	MaxBackups int `json:"maxBackups,omitempty"`

	// Compress rotated files with gzip. Default false.
	//
	// --flow-file-compress: compress rotated files
	// +default: false
	Compress bool `json:"compress,omitempty"`
}
