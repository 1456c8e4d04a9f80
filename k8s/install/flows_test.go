package install

import (
	"encoding/json"
	"math"
	"strings"
	"testing"

	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
	"causeway/k8s/settings"
	"causeway/observe/dashboards"
	"causeway/observe/flow"
)

func withExport(o *options.Options) {
	o.Hubble = options.Hubble{Port: 7959, LoopbackPort: 4245}
	o.AccessLog = true
	o.Tracing = options.Tracing{Endpoint: "https://[2001:db8::1]:4317", SampleRate: new(0.25), CASecret: "tempo"}
	o.Flows = settings.Flows[options.FlowOTLP]{Buffer: 1 << 20, MetricSeries: 4096, ShareRequests: true, Export: settings.FlowExport[options.FlowOTLP]{
		File:    settings.FlowFile{Path: "/var/log/causeway/flows.json", Format: "causeway", MaxSize: 50, MaxBackups: 2, Compress: true},
		OTLP:    options.FlowOTLP{Endpoint: "otel.example.com:4317", CASecret: "ca", CertSecret: "123", HeadersSecret: "token"},
		Include: []flow.Filter{{Verdicts: []flow.Verdict{flow.Dropped}, Destination: flow.EndFilter{Ports: []uint16{443}}}},
		Exclude: []flow.Filter{{Paths: []string{`^/a{2}<{{b}}: #"\.`}}},
	}}
}

func TestFlagsAndChartRejectTheSameSettings(t *testing.T) {
	for flag, change := range map[string]func(*settings.Flows[options.FlowOTLP], *options.Tracing){
		"--flow-buffer": func(f *settings.Flows[options.FlowOTLP], _ *options.Tracing) { f.Buffer = 5 },
		"--flow-file:": func(f *settings.Flows[options.FlowOTLP], _ *options.Tracing) {
			f.Export.File.Path = "/var/../flows.json"
		},
		"--flow-file-format":      func(f *settings.Flows[options.FlowOTLP], _ *options.Tracing) { f.Export.File.Format = "hubble2" },
		"--flow-file-backups":     func(f *settings.Flows[options.FlowOTLP], _ *options.Tracing) { f.Export.File.MaxBackups = -1 },
		"--flow-otlp:":            func(f *settings.Flows[options.FlowOTLP], _ *options.Tracing) { f.Export.OTLP.Endpoint = "otel:65536" },
		"--flow-otlp-insecure":    func(f *settings.Flows[options.FlowOTLP], _ *options.Tracing) { f.Export.OTLP.Insecure = true },
		"--flow-otlp-cert-secret": func(f *settings.Flows[options.FlowOTLP], _ *options.Tracing) { f.Export.OTLP.CertSecret = "a\nb" },
		"--flow-include": func(f *settings.Flows[options.FlowOTLP], _ *options.Tracing) {
			f.Export.Include[0].Verdicts[0] = "denied"
		},
		"--trace-otlp": func(_ *settings.Flows[options.FlowOTLP], t *options.Tracing) {
			t.Endpoint = "https://user:hunter2@otel:4317"
		},
		"--trace-otlp-ca-secret": func(_ *settings.Flows[options.FlowOTLP], t *options.Tracing) { t.Endpoint = "http://otel:4317" },
		"--trace-sample-rate":    func(_ *settings.Flows[options.FlowOTLP], t *options.Tracing) { t.SampleRate = new(5.0) },
	} {
		o := sample.Minimal()
		withExport(&o)
		change(&o.Flows, &o.Tracing)
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), flag) ||
			strings.Contains(err.Error(), "hunter2") {
			t.Errorf("got %v, want an error about %s", err, flag)
		}
		if _, err := renderWith(t, o, ""); err == nil {
			t.Errorf("the chart accepts the bad value of %s", flag)
		}
	}
	o := sample.Minimal()
	if _, err := renderWith(t, o, "flows: {export: {include: [{verdict: [dropped]}]}}"); err == nil ||
		!strings.Contains(err.Error(), "verdict") {
		t.Errorf("an unknown filter in the chart: %v", err)
	}
	for _, h := range []options.Hubble{{Port: 65536}, {LoopbackPort: -1}} {
		o := sample.Minimal()
		o.Hubble = h
		if _, err := renderWith(t, o, ""); err == nil || o.Check() == nil {
			t.Errorf("%+v: the chart returns %v, and the flags %v", h, err, o.Check())
		}
	}
	o.Tracing.SampleRate = new(math.NaN())
	if o.Check() == nil {
		t.Error("NaN is accepted as a sample rate")
	}
}

// "helm --set" has no floating-point numbers.
func TestChartTakesTheSampleRateAsAString(t *testing.T) {
	objects, err := renderWith(t, sample.Minimal(), `tracing: {sampleRate: "0.25"}`)
	if err != nil || !strings.Contains(jsontree.Text(objects), `traceSampleRate: 0.25\n`) {
		t.Errorf("the configuration has no sample rate of 0.25; error: %v", err)
	}
	for _, bad := range []string{"1.5", "25%", ""} {
		if _, err := renderWith(t, sample.Minimal(), "tracing: {sampleRate: "+jsontree.Text(bad)+"}"); err == nil {
			t.Errorf("the chart accepts the sample rate %q", bad)
		}
	}
}

// Agents of the previous release reject unknown fields, which would break a rollback.
func TestDefaultsAddNothingToTheConfiguration(t *testing.T) {
	o := sample.Minimal()
	if config := configOf(t, o); strings.Contains(config, "flows") || strings.Contains(config, "trace") ||
		strings.Contains(config, "hubble") {
		t.Errorf("the default configuration is:\n%s", config)
	}
}

func TestChartHasTheDashboards(t *testing.T) {
	objects, err := renderWith(t, sample.Minimal(),
		"dashboards: {enabled: true, namespace: monitoring, labels: {team: 7}, annotations: {grafana_folder: Mesh}}")
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range dashboards.Files() {
		var got struct {
			Metadata struct{ Labels, Annotations map[string]string }
			Data     map[string]string
		}
		if err := json.Unmarshal([]byte(jsontree.Text(objects["ConfigMap monitoring/"+strings.TrimSuffix(name, ".json")+
			"-dashboard"])), &got); err != nil {
			t.Fatal(err)
		}
		if m := got.Metadata; m.Labels["grafana_dashboard"] != "1" || m.Labels["team"] != "7" ||
			m.Annotations["grafana_folder"] != "Mesh" {
			t.Errorf("%s has the metadata %v", name, m)
		}
		if strings.TrimSpace(got.Data[name]) != strings.TrimSpace(string(want)) ||
			!strings.Contains(got.Data[name], "{{") {
			t.Errorf("Helm has changed %s", name)
		}
	}
}
