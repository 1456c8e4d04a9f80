package main

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"causeway/agent"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s/settings"
	"causeway/observe/flow"
)

func TestFlowOptionsSurviveAnUpgrade(t *testing.T) {
	kubeconfig := installedCluster(t, strings.Fields(`--flow-buffer=500 --flow-metric-series=64 --flow-share-requests --hubble-port=7959 --hubble-loopback-port=4245
		--flow-file=/var/log/c/flows.json --flow-file-format=causeway --flow-file-size=2 --flow-file-backups=3 --flow-file-compress
		--flow-otlp=otel:4317 --flow-otlp-ca-secret=a --flow-otlp-cert-secret=b --flow-otlp-headers-secret=c
		--flow-include={"verdicts":["dropped"]} --flow-exclude={"protocols":["dns","icmp"]} --trace-otlp=http://otel:4317 --trace-sample-rate=0`)...)
	const secrets = "/etc/causeway-secrets/otlp-"
	want := agent.FlowsConfig{Buffer: 500, MetricSeries: 64, ShareRequests: true, Export: settings.FlowExport[agent.FlowOTLPConfig]{
		File: settings.FlowFile{Path: "/host/var/log/c/flows.json", Format: "causeway", MaxSize: 2, MaxBackups: 3, Compress: true},
		OTLP: agent.FlowOTLPConfig{
			Endpoint: "otel:4317", CAFile: secrets + "ca/ca.crt", CertFile: secrets + "cert/tls.crt", KeyFile: secrets + "cert/tls.key", HeadersFile: secrets + "headers/headers",
		},
		Include: []flow.Filter{{Verdicts: []flow.Verdict{flow.Dropped}}}, Exclude: []flow.Filter{{Protocols: []string{"dns", "icmp"}}},
	}}
	upgrade := func(flags ...string) string {
		t.Helper()
		got := runCLI(t, nil, append([]string{"upgrade", "--context=east", "--dry-run", "-o", "yaml", "--kubeconfig", kubeconfig}, flags...)...)
		if got.code != cli.ExitOK {
			t.Fatalf("%q: %+v", flags, got)
		}
		cfg := configOf(t, got.out)
		if rate := cfg.Proxy.TraceSampleRate; !reflect.DeepEqual(cfg.Flows, want) || cfg.Proxy.OTLPEndpoint != "http://otel:4317" || rate == nil || *rate != 0 {
			t.Errorf("%q: agents read %+v and %+v", flags, cfg.Flows, cfg.Proxy)
		}
		if cfg.Hubble != (agent.HubbleConfig{Listen: "0.0.0.0:7959", Loopback: "127.0.0.1:4245"}) {
			t.Errorf("%q: agents read %+v", flags, cfg.Hubble)
		}
		return got.out
	}
	if manifest := upgrade(); !strings.Contains(manifest, "mountPath: /host/var/log/c\n") || !strings.Contains(manifest, "path: /var/log/c\n") {
		t.Error("the export directory is not mounted")
	}
	want.Enabled = new(false)
	want.Export = settings.FlowExport[agent.FlowOTLPConfig]{Exclude: want.Export.Exclude}
	if manifest := upgrade("--flows=false", "--flow-file=", "--flow-otlp=", "--flow-include="); strings.Contains(manifest, "/var/log/c") || strings.Contains(manifest, secrets) {
		t.Error("volumes are left after the export has stopped")
	}
}

// The previous release rejects unknown options and configuration fields.
func TestFlowOptionsCanBeRemovedForARollback(t *testing.T) {
	kubeconfig := installedCluster(t, "--flows=false", "--flow-buffer=500", "--flow-metric-series=64", "--trace-sample-rate=1")
	got := runCLI(t, nil, "upgrade", "--context=east", "--dry-run", "-o", "yaml", "--kubeconfig", kubeconfig,
		"--flows", "--flow-buffer=8192", "--flow-metric-series=1024", "--trace-sample-rate=0.01")
	if found := regexp.MustCompile(`\b(flows|tracing|traceSampleRate):.*`).FindString(got.out); got.code != cli.ExitOK || found != "" {
		t.Errorf("the manifest has %q: %s", found, got.err)
	}
}

func TestBadFlowOptionsAreRejected(t *testing.T) {
	kubeconfig := installedCluster(t)
	for flag, want := range map[string]string{
		"--flow-include={verdict: [dropped]}": "did you mean verdicts?",
		"--flow-exclude={statuses: ['9x']}":   "HTTP status",
		"--flow-buffer=0":                     "--flow-buffer",
		"--flow-file-compress":                "require --flow-file",
		"--trace-sample-rate=1.5":             "0 to 1",
		"--trace-sample-rate=NaN":             "0 to 1",
	} {
		got := runCLI(t, nil, "upgrade", "--context=east", "--dry-run", "-o", "yaml", "--kubeconfig", kubeconfig, flag)
		if got.code == cli.ExitOK || got.out != "" || !strings.Contains(got.err, want) {
			t.Errorf("%s: got %+v, want an error with %q", flag, got, want)
		}
	}
}

func TestDashboardsMatchChart(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	got := runCLI(t, nil, "dashboards", "--out", dir)
	files := strings.Fields(got.out)
	if got.code != cli.ExitOK || len(files) != 6 {
		t.Fatalf("got %+v", got)
	}
	for _, file := range files {
		written, _ := os.ReadFile(file)
		if shipped, err := os.ReadFile("../../deploy/helm/causeway/dashboards/" + filepath.Base(file)); err != nil || string(written) != string(shipped) {
			t.Errorf("%s differs from the chart's: %v", file, err)
		}
	}
}
