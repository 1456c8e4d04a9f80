package install

import (
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/internal/installopt"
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

// Paths in the agent's container. The export directory is mounted below hostRoot,
// so that it cannot hide another mount.
const (
	hostRoot     = "/host"
	exportVolume = "flow-export"
	traceVolume  = "trace-ca"
	traceCAFile  = installopt.SecretsDir + traceVolume + "/ca.crt"
)

// otlpSecrets maps the Secrets of FlowOTLP to volumes, and their keys to the
// agent's settings.
var otlpSecrets = []struct {
	value, volume string
	files         map[string]string
}{
	{"caSecret", "otlp-ca", map[string]string{"caFile": "ca.crt"}},
	{"certSecret", "otlp-cert", map[string]string{"certFile": "tls.crt", "keyFile": "tls.key"}},
	{"headersSecret", "otlp-headers", map[string]string{"headersFile": "headers"}},
}

// flowsText is the "flows" section, which starts a line. It is empty by default.
// Keys are sorted, as in the chart, so that both give the same configuration hash.
func (f Flows) flowsText() string {
	if p := &f.Export.File.Path; *p != "" {
		*p = hostRoot + *p
	}
	if f.Enabled != nil && *f.Enabled {
		f.Enabled = nil
	}
	var section map[string]any
	if err := json.Unmarshal([]byte(jsonText(f)), &section); err != nil {
		panic(err) // It was just encoded.
	}
	if len(section) == 0 {
		return ""
	}
	export, _ := section["export"].(map[string]any)
	otlp, _ := export["otlp"].(map[string]any)
	for _, s := range otlpSecrets {
		if otlp[s.value] == nil {
			continue
		}
		delete(otlp, s.value)
		for setting, key := range s.files {
			otlp[setting] = installopt.SecretsDir + s.volume + "/" + key
		}
	}
	return "\nflows: " + jsonText(section)
}

// proxyText continues the "proxy" section.
func (t Tracing) proxyText() (text string) {
	if t.Endpoint != "" {
		text = "\n  otlpEndpoint: " + jsonText(t.Endpoint)
	}
	if t.CASecret != "" {
		text += "\n  otlpCAFile: " + traceCAFile
	}
	if t.SampleRate != nil {
		text += "\n  traceSampleRate: " + jsonText(*t.SampleRate)
	}
	return text
}

func jsonText(value any) string {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err) // Check rejects NaN.
	}
	return string(text)
}

// volumes returns the agent's additional volumes and their mounts. The Secrets
// are optional: a missing one must stop the export, and not the node's network.
func (f Flows) volumes(t Tracing) (volumes []corev1.Volume, mounts []corev1.VolumeMount) {
	if file := f.Export.File.Path; file != "" {
		source := corev1.HostPathVolumeSource{Path: path.Dir(file), Type: new(corev1.HostPathDirectoryOrCreate)}
		volumes = append(volumes, corev1.Volume{
			Name: exportVolume, HostPath: &source,
		})
		mounts = append(mounts, corev1.VolumeMount{Name: exportVolume, MountPath: hostRoot + source.Path})
	}
	addSecret := func(volume, name string) {
		if name == "" {
			return
		}
		source := corev1.SecretVolumeSource{SecretName: name, Optional: new(true), DefaultMode: new(int32(0o400))}
		volumes = append(volumes, corev1.Volume{Name: volume, Secret: &source})
		mounts = append(mounts, corev1.VolumeMount{Name: volume, MountPath: installopt.SecretsDir + volume, ReadOnly: true})
	}
	for _, s := range otlpSecrets {
		addSecret(s.volume, installopt.FieldAt(f.Export.OTLP, s.value).String())
	}
	addSecret(traceVolume, t.CASecret)
	return volumes, mounts
}
