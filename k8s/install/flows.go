package install

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"causeway/observe/flow"
)

// Flows is "flows" in the chart's values. It equals that section of the agent
// configuration, except that it has Secrets and a host path in place of files.
type Flows struct {
	// Enabled defaults to true if nil.
	Enabled       *bool      `json:"enabled,omitempty"`
	Buffer        int        `json:"buffer,omitempty"`
	MetricSeries  int        `json:"metricSeries,omitempty"`
	ShareRequests bool       `json:"shareRequests,omitempty"`
	Export        FlowExport `json:"export,omitzero"`
}

// FlowExport configures the export of flow records.
type FlowExport struct {
	File    FlowFile      `json:"file,omitzero"`
	OTLP    FlowOTLP      `json:"otlp,omitzero"`
	Include []flow.Filter `json:"include,omitempty"`
	Exclude []flow.Filter `json:"exclude,omitempty"`
}

// FlowFile configures the export to rotating files.
type FlowFile struct {
	// Path is on the node.
	Path       string `json:"path,omitempty"`
	Format     string `json:"format,omitempty"`
	MaxSize    int    `json:"maxSize,omitempty"`
	MaxBackups int    `json:"maxBackups,omitempty"`
	Compress   bool   `json:"compress,omitempty"`
}

// FlowOTLP configures the export over OTLP.
type FlowOTLP struct {
	Endpoint string `json:"endpoint,omitempty"`
	Insecure bool   `json:"insecure,omitempty"`
	// These name Secrets in the installation's namespace. CASecret has the key
	// ca.crt, CertSecret has tls.crt and tls.key, and HeadersSecret has headers.
	CASecret      string `json:"caSecret,omitempty"`
	CertSecret    string `json:"certSecret,omitempty"`
	HeadersSecret string `json:"headersSecret,omitempty"`
}

// Tracing configures the spans of the L7 and gateway proxies.
type Tracing struct {
	// Endpoint and SampleRate set proxy.otlpEndpoint and proxy.traceSampleRate.
	Endpoint   string   `json:"endpoint,omitempty"`
	SampleRate *float64 `json:"sampleRate,omitempty"`
	// CASecret names a Secret with the CA of an https collector, as ca.crt.
	CASecret string `json:"caSecret,omitempty"`
}

func (o *Options) checkFlows() error {
	switch e := o.Flows.Export; {
	case e.File.Path == "" && e.File != FlowFile{}:
		return errors.New("the --flow-file-* flags require --flow-file")
	case e.OTLP.Endpoint == "" && e.OTLP != FlowOTLP{}:
		return errors.New("the --flow-otlp-* flags require --flow-otlp")
	case e.OTLP.Insecure && e.OTLP.CASecret+e.OTLP.CertSecret != "":
		return errors.New("--flow-otlp-insecure disables TLS, " +
			"so it cannot be combined with --flow-otlp-ca-secret or --flow-otlp-cert-secret")
	case o.Tracing.CASecret != "" && !strings.HasPrefix(o.Tracing.Endpoint, "https://"):
		return errors.New("--trace-otlp-ca-secret requires an https URL in --trace-otlp")
	}
	if _, err := (flow.Query{Include: o.Flows.Export.Include, Exclude: o.Flows.Export.Exclude}).Compile(); err != nil {
		return fmt.Errorf("--flow-include or --flow-exclude: %w", err)
	}
	return nil
}

func jsonText(value any) string {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err) // Check rejects NaN.
	}
	return string(text)
}
