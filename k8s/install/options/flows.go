package options

import (
	"cmp"
	"fmt"
	"strings"

	"causeway/internal/helmvalues"
	"causeway/internal/ports"
	"causeway/k8s/settings"
	"causeway/observe/flow"
)

// Metrics configures the agents' metrics, and objects for the Prometheus Operator.
type Metrics struct {
	// --metrics-port: Prometheus `PORT` on each node; 0 disables it
	// +stored: metricsPort
	// +default: ports.Metrics
	// +chart: ports.Metrics
	Port *uint16 `json:"port,omitempty"`

	// --pod-monitor: create a PodMonitor for the Prometheus Operator
	// +default: false
	PodMonitor bool `json:"podMonitor,omitempty"`

	// --prometheus-rules: create a PrometheusRule with Causeway's alerts
	// +default: false
	Rules bool `json:"rules,omitempty"`

	// --monitoring-labels: `LABELS` of the PodMonitor and PrometheusRule, each KEY=VALUE
	// +doc: Labels by which Prometheus selects those two, such as {release: kube-prometheus-stack}
	// +schema: scalars
	Labels map[string]string `json:"labels,omitempty"`
}

// Dashboards configures objects that only the chart has.
type Dashboards struct {
	// +doc: Create the dashboards' ConfigMaps
	// +stored: -
	// +chart: false
	Enabled bool `json:"enabled,omitempty"`

	// +doc: Their namespace. Default: the release's
	// +stored: -
	// +chart: ""
	// +schema: optional(LabelPattern)
	Namespace string `json:"namespace,omitempty"`

	// +doc: Their labels
	// +stored: -
	// +chart: map[string]string{"grafana_dashboard": "1"}
	// +schema: scalars
	Labels map[string]string `json:"labels,omitempty"`

	// +doc: Their annotations
	// +stored: -
	// +chart: map[string]string{}
	Annotations map[string]string `json:"annotations,omitempty"`
}

// FlowOTLP configures the export of flows over OTLP. It names Secrets where an agent's
// configuration names files.
type FlowOTLP struct {
	// --flow-otlp: export flows to the OTLP/gRPC collector at `HOST:PORT`; empty stops that
	// +resets: flows.export.otlp
	// +pattern: hostPattern + ":" + portPattern
	// +want: HOST:PORT
	Endpoint string `json:"endpoint,omitempty"`

	// --flow-otlp-insecure: connect to that collector without TLS
	// +default: false
	Insecure bool `json:"insecure,omitempty"`

	// --flow-otlp-ca-secret: `SECRET` with the collector's CA as ca.crt
	// +pattern: secretPattern
	// +want: ${wantSecret}
	CASecret string `json:"caSecret,omitempty"`

	// --flow-otlp-cert-secret: `SECRET` with a client certificate as tls.crt and tls.key
	// +pattern: secretPattern
	// +want: ${wantSecret}
	CertSecret string `json:"certSecret,omitempty"`

	// --flow-otlp-headers-secret: `SECRET` with request headers under the key headers
	// +pattern: secretPattern
	// +want: ${wantSecret}
	HeadersSecret string `json:"headersSecret,omitempty"`
}

// Hubble configures the listeners of Hubble's API.
type Hubble struct {
	// --hubble-service: add the Service hubble-relay, and a client certificate for Hubble UI
	// +default: false
	Service bool `json:"service,omitempty"`

	// --hubble-port: serve Hubble's API with mTLS on this `PORT` of each node; 0 disables it
	// +doc: Port for mTLS on each node. Without the Service it is off unless set (default ${ports.Hubble})
	// +max: 65535
	Port int `json:"port,omitempty"`

	// --hubble-loopback-port: serve Hubble's API without authentication on this loopback `PORT` of each node;
	//   0 disables it
	// +max: 65535
	LoopbackPort int `json:"loopbackPort,omitempty"`
}

// Tracing configures the spans of the L7 and gateway proxies.
type Tracing struct {
	// --trace-otlp: send the proxies' spans to the OTLP/gRPC collector at `URL`
	// +resets: tracing.caSecret
	// +pattern: "https?://" + hostPattern + ":" + portPattern
	// +want: http://HOST:PORT or https://HOST:PORT
	Endpoint string `json:"endpoint,omitempty"`

	// --trace-otlp-ca-secret: `SECRET` with the trace collector's CA as ca.crt
	// +pattern: secretPattern
	// +want: ${wantSecret}
	CASecret string `json:"caSecret,omitempty"`

	// --trace-sample-rate: `FRACTION` of requests without a traceparent to trace, 0 to 1
	// +default: 0.01
	// +omitDefault
	// +max: 1
	SampleRate *float64 `json:"sampleRate,omitempty"`
}

func (o *Options) checkFlows() error {
	switch e := o.Flows.Export; {
	case e.File.Path == "" && e.File != settings.FlowFile{}:
		return fmt.Errorf("the %s require %s",
			helmvalues.Either("--flow-file-* flags", "flows.export.file.* values"), helmvalues.Name("flow-file"))
	case e.OTLP.Endpoint == "" && e.OTLP != FlowOTLP{}:
		return fmt.Errorf("the %s require %s",
			helmvalues.Either("--flow-otlp-* flags", "flows.export.otlp.* values"), helmvalues.Name("flow-otlp"))
	case e.OTLP.Insecure && e.OTLP.CASecret+e.OTLP.CertSecret != "":
		return fmt.Errorf("%s disables TLS, so it cannot be combined with %s or %s",
			helmvalues.Setting("flow-otlp-insecure", true), helmvalues.Name("flow-otlp-ca-secret"),
			helmvalues.Name("flow-otlp-cert-secret"))
	case o.Tracing.CASecret != "" && !strings.HasPrefix(o.Tracing.Endpoint, "https://"):
		return fmt.Errorf("%s requires an https URL in %s",
			helmvalues.Name("trace-otlp-ca-secret"), helmvalues.Name("trace-otlp"))
	}
	if _, err := (flow.Query{Include: o.Flows.Export.Include, Exclude: o.Flows.Export.Exclude}).Compile(); err != nil {
		return fmt.Errorf("%s or %s: %w", helmvalues.Name("flow-include"), helmvalues.Name("flow-exclude"), err)
	}
	return nil
}

// port returns the mTLS port in effect, or 0.
func (h Hubble) port() int {
	if h.Service {
		return cmp.Or(h.Port, ports.Hubble)
	}
	return h.Port
}
