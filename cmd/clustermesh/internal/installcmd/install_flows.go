package installcmd

import (
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/flow"
	"causeway/k8s/install"

	"github.com/spf13/pflag"
	"sigs.k8s.io/yaml"
)

// The agent's defaults.
const (
	defaultFlowBuffer = 8192
	defaultFlowSeries = 1024
	defaultSampleRate = 0.01
)

// flowInstallFlags are the flags of install and upgrade for flows and tracing.
type flowInstallFlags struct {
	flows            install.Flows
	hubble           install.Hubble
	enabled          bool
	include, exclude []string
	traceEndpoint    string
	traceCASecret    string
	sampleRate       float64
	accessLog        bool
}

func (i *flowInstallFlags) add(flags *pflag.FlagSet) {
	f, file, otlp := &i.flows, &i.flows.Export.File, &i.flows.Export.OTLP
	flags.BoolVar(&i.enabled, "flows", true, "record flows")
	flags.IntVar(&f.Buffer, "flow-buffer", defaultFlowBuffer, "flow `RECORDS` that each node keeps")
	flags.IntVar(&f.MetricSeries, "flow-metric-series", defaultFlowSeries, "maximum `SERIES` of each flow metric on a node")
	flags.BoolVar(&f.ShareRequests, "flow-share-requests", false, "show peers the paths, trace IDs and DNS names of their traffic")
	flags.StringVar(&file.Path, "flow-file", "", "export flows to this `PATH` on each node; empty stops that")
	flags.StringVar(&file.Format, "flow-file-format", "hubble", "`FORMAT` of the file: hubble or causeway")
	flags.IntVar(&file.MaxSize, "flow-file-size", 10, "size in `MIB` at which the file is rotated")
	flags.IntVar(&file.MaxBackups, "flow-file-backups", 5, "rotated `FILES` to keep")
	flags.BoolVar(&file.Compress, "flow-file-compress", false, "compress rotated files")
	flags.StringVar(&otlp.Endpoint, "flow-otlp", "", "export flows to the OTLP/gRPC collector at `HOST:PORT`; empty stops that")
	flags.BoolVar(&otlp.Insecure, "flow-otlp-insecure", false, "connect to that collector without TLS")
	flags.StringVar(&otlp.CASecret, "flow-otlp-ca-secret", "", "`SECRET` with the collector's CA as ca.crt")
	flags.StringVar(&otlp.CertSecret, "flow-otlp-cert-secret", "", "`SECRET` with a client certificate as tls.crt and tls.key")
	flags.StringVar(&otlp.HeadersSecret, "flow-otlp-headers-secret", "", "`SECRET` with request headers under the key headers")
	flags.StringArrayVar(&i.include, "flow-include", nil, "export only flows that match a `FILTER`, such as '{verdicts: [dropped]}'; repeatable")
	flags.StringArrayVar(&i.exclude, "flow-exclude", nil, "do not export flows that match a `FILTER`; repeatable")
	flags.BoolVar(&i.hubble.Service, "hubble-service", false, "add the Service hubble-relay, and a client certificate for Hubble UI")
	flags.IntVar(&i.hubble.Port, "hubble-port", 0, "serve Hubble's API with mTLS on this `PORT` of each node; 0 disables it")
	flags.IntVar(&i.hubble.LoopbackPort, "hubble-loopback-port", 0, "serve Hubble's API without authentication on this loopback `PORT` of each node; 0 disables it")
	flags.BoolVar(&i.accessLog, "access-log", false, "log the proxies' requests as JSON in the agents' container logs")
	flags.StringVar(&i.traceEndpoint, "trace-otlp", "", "send the proxies' spans to the OTLP/gRPC collector at `URL`")
	flags.StringVar(&i.traceCASecret, "trace-otlp-ca-secret", "", "`SECRET` with the trace collector's CA as ca.crt")
	flags.Float64Var(&i.sampleRate, "trace-sample-rate", defaultSampleRate, "`FRACTION` of requests without a traceparent to trace, 0 to 1")
}

// apply changes the options whose flags were given, and keeps the others.
func (i *flowInstallFlags) apply(flags *pflag.FlagSet, o *install.Options) (err error) {
	from, to := &i.flows.Export, &o.Flows.Export
	// Stopping an export also removes its settings.
	if flags.Changed("flow-file") && from.File.Path == "" {
		to.File = install.FlowFile{}
	}
	if flags.Changed("flow-otlp") && from.OTLP.Endpoint == "" {
		to.OTLP = install.FlowOTLP{}
	}
	if flags.Changed("trace-otlp") && i.traceEndpoint == "" {
		o.Tracing.CASecret = ""
	}
	// A flag's default is stored as no setting, which older releases can read.
	for name, set := range map[string]func(){
		"flows":       func() { o.Flows.Enabled = unlessDefault(&i.enabled, i.enabled) },
		"flow-buffer": func() { o.Flows.Buffer = unlessDefault(i.flows.Buffer, i.flows.Buffer == defaultFlowBuffer) },
		"flow-metric-series": func() {
			o.Flows.MetricSeries = unlessDefault(i.flows.MetricSeries, i.flows.MetricSeries == defaultFlowSeries)
		},
		"flow-share-requests":      func() { o.Flows.ShareRequests = i.flows.ShareRequests },
		"flow-file":                func() { to.File.Path = from.File.Path },
		"flow-file-format":         func() { to.File.Format = from.File.Format },
		"flow-file-size":           func() { to.File.MaxSize = from.File.MaxSize },
		"flow-file-backups":        func() { to.File.MaxBackups = from.File.MaxBackups },
		"flow-file-compress":       func() { to.File.Compress = from.File.Compress },
		"flow-otlp":                func() { to.OTLP.Endpoint = from.OTLP.Endpoint },
		"flow-otlp-insecure":       func() { to.OTLP.Insecure = from.OTLP.Insecure },
		"flow-otlp-ca-secret":      func() { to.OTLP.CASecret = from.OTLP.CASecret },
		"flow-otlp-cert-secret":    func() { to.OTLP.CertSecret = from.OTLP.CertSecret },
		"flow-otlp-headers-secret": func() { to.OTLP.HeadersSecret = from.OTLP.HeadersSecret },
		"hubble-service":           func() { o.Hubble.Service = i.hubble.Service },
		"hubble-port":              func() { o.Hubble.Port = i.hubble.Port },
		"hubble-loopback-port":     func() { o.Hubble.LoopbackPort = i.hubble.LoopbackPort },
		"access-log":               func() { o.AccessLog = i.accessLog },
		"trace-otlp":               func() { o.Tracing.Endpoint = i.traceEndpoint },
		"trace-otlp-ca-secret":     func() { o.Tracing.CASecret = i.traceCASecret },
		"trace-sample-rate":        func() { o.Tracing.SampleRate = unlessDefault(&i.sampleRate, i.sampleRate == defaultSampleRate) },
	} {
		if flags.Changed(name) {
			set()
		}
	}
	// In the options, 0 selects the default.
	for _, name := range []string{"flow-buffer", "flow-metric-series", "flow-file-size", "flow-file-backups"} {
		if flags.Lookup(name).Value.String() == "0" {
			return cli.UsageError("--%s 0: want a positive number", name)
		}
	}
	if flags.Changed("flow-include") {
		if to.Include, err = parseExportFilters("--flow-include", i.include); err != nil {
			return err
		}
	}
	if flags.Changed("flow-exclude") {
		to.Exclude, err = parseExportFilters("--flow-exclude", i.exclude)
	}
	return err
}

func unlessDefault[T any](value T, isDefault bool) (zero T) {
	if isDefault {
		return zero
	}
	return value
}

// parseExportFilters skips empty arguments, with which a user removes all filters.
func parseExportFilters(flag string, texts []string) (filters []flow.Filter, err error) {
	for _, text := range texts {
		if text == "" {
			continue
		}
		var f flow.Filter
		if err := yaml.UnmarshalStrict([]byte(text), &f); err != nil {
			return nil, cli.UsageError("%s %q: %v; want a filter such as '{verdicts: [dropped]}'", flag, text, err)
		}
		filters = append(filters, f)
	}
	return filters, nil
}
