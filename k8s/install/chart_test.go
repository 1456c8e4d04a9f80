package install

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"helm.sh/helm/v4/pkg/chart/common"
	chartutil "helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	"sigs.k8s.io/yaml"

	"causeway/internal/problem"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
	"causeway/k8s/settings"
)

// TestChartIsCurrent compares the chart's generated files with new ones.
func TestChartIsCurrent(t *testing.T) {
	files, err := GeneratedChartFiles()
	if err != nil {
		t.Fatal(err)
	}
	var there []string
	for _, pattern := range []string{"*.yaml", "*.json", "generated/*", "templates/generated/*", "dashboards/*"} {
		names, err := filepath.Glob(filepath.Join(chartDir, pattern))
		if err != nil {
			t.Fatal(err)
		}
		there = append(there, names...)
	}
	if len(there) != len(files) {
		t.Errorf("%d files are there, and %d are made: run go generate ./k8s/install", len(there), len(files))
	}
	for name, want := range files {
		if got, err := os.ReadFile(filepath.Join(chartDir, name)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s is not current (%v): run go generate ./k8s/install", name, err)
		}
	}
}

// TestChartIsTheInstallation checks that the chart and the CLI create the same
// objects from the same options, which Options.Values converts, and that the
// setup Job converts them back.
func TestChartIsTheInstallation(t *testing.T) {
	for name, change := range map[string]func(*options.Options){
		"as it is":   func(*options.Options) {},
		"VXLAN port": func(o *options.Options) { o.VXLANPort = 4799 },
		"one member": func(o *options.Options) { o.Etcd.Members = 1 },
		"five members": func(o *options.Options) {
			o.Etcd.Members = 5
			o.Etcd.StorageClass = "fast"
			o.Etcd.StorageSize = "10Gi"
		},
		"chained": func(o *options.Options) {
			o.Mode = options.ModeChained
			o.APIServer = options.APIServer{}
			o.Encryption = "inter-cluster"
		},
		"all else": func(o *options.Options) {
			o.ClusterID = 7
			o.Namespace = "mesh"
			o.Encryption = "off"
			o.Image = "registry.example.com/c@sha256:0"
			o.Masquerade.Exclude, _ = detect.ParsePrefixes([]string{"192.0.2.0/24", "2001:db8::/32"})
			o.Masquerade.BPF = true
		},
		"IPv6 too": func(o *options.Options) { o.PodCIDRs, _ = detect.ParsePrefixes([]string{"10.1.0.0/16", "fd00:1::/48"}) },
		"of a distribution": func(o *options.Options) {
			o.CNI.BinDir = "/home/kubernetes/bin"
			o.CNI.ConfDir = "/var/lib/rancher/k3s/agent/etc/cni/net.d"
		},
		"on nodes' disks": func(o *options.Options) { o.Etcd.Nodes = []string{"node1", "node2", "0x3"} },
		"gateway":         func(o *options.Options) { o.Gateway.Enabled = true },
		"pool":            func(o *options.Options) { o.AddressPool = []string{"192.0.2.64/28"} },
		"gateway and pool": func(o *options.Options) {
			o.Gateway = options.Gateway{Enabled: true, Addresses: "nodes", IngressMode: options.IngressDedicated}
			o.AddressPool = []string{"192.0.2.64/28", "2001:db8::10-2001:db8::20"}
			o.LogLevel = "debug"
			o.Mode = options.ModeChained
			o.Encryption = "off"
		},
		"flows off": func(o *options.Options) {
			o.Flows.Enabled = new(false)
			o.Tracing.SampleRate = new(0.0)
		},
		"hubble":   func(o *options.Options) { o.Hubble.LoopbackPort = 4245 },
		"flows on": func(o *options.Options) { o.Flows.Enabled = new(true) },
		"export":   withExport,
		"Vault for SVIDs, cert-manager for inspection": func(o *options.Options) {
			o.WorkloadIdentity = options.WorkloadIdentity{Enabled: true, CAIssuer: sample.VaultURL}
			o.TLSInspection.Enabled = true
			o.InspectionCA.Issuer = sample.CertManagerURL
		},
		"cert-manager for SVIDs, a Secret for inspection": func(o *options.Options) {
			o.WorkloadIdentity = options.WorkloadIdentity{Enabled: true, CAIssuer: sample.CertManagerURL}
			o.TLSInspection.Enabled = true
			o.InspectionCA.Secret = "corporate"
		},
		"OIDC discovery": func(o *options.Options) {
			o.WorkloadIdentity = options.WorkloadIdentity{Enabled: true, JWT: options.JWT{Issuer: "https://oidc.example/east"}}
		},
		"OIDC discovery on another port": func(o *options.Options) {
			o.WorkloadIdentity = options.WorkloadIdentity{Enabled: true, JWT: options.JWT{Issuer: "https://oidc.example", TTL: "1m", Port: 8975}}
		},
		"SPIFFE settings": func(o *options.Options) {
			o.WorkloadIdentity = options.WorkloadIdentity{
				Enabled: true, TrustDomain: "prod.example.org", Granularity: "pod", DNSDomain: "cluster.local",
				BundleEndpointPort: 8443, BundleEndpointSecret: "web",
			}
		},
		"workload identity": func(o *options.Options) { o.WorkloadIdentity.Enabled = true },
		"workload identity with a CA, and the gateway": func(o *options.Options) {
			o.WorkloadIdentity = options.WorkloadIdentity{Enabled: true, TTL: "30m", CASecret: "1"}
			o.Gateway.Enabled = true
		},
		"policy mode": func(o *options.Options) {
			o.Policy.Mode = "always"
			o.Policy.Audit = true
		},
		"native routing": func(o *options.Options) {
			o.Routing = "hybrid"
			o.Encryption = "inter-cluster"
		},
		"BIG TCP": func(o *options.Options) { o.BigTCP = "on" },
		"node CIDRs": func(o *options.Options) {
			o.NodeCIDRs = options.NodeCIDRs{Allocate: true, MaskSizeIPv4: 25, MaskSizeIPv6: 80}
		},
		"TLS inspection": func(o *options.Options) { o.TLSInspection.Enabled = true },
		"TLS inspection and workload identity": func(o *options.Options) {
			o.TLSInspection.Enabled = true
			o.WorkloadIdentity.Enabled = true
		},
		"by address": func(o *options.Options) {
			o.Mode = options.ModeChained
			o.Encryption = "off"
			o.RouteByAddress = true
			o.PodCIDRs = nil
		},
		"DNS": func(o *options.Options) { o.ClustersetDNS.Enabled = true },
		"DNS at an address": func(o *options.Options) {
			sample.WithWorkloads(o)
			o.ClustersetDNS = options.ClustersetDNS{Enabled: true, ClusterIP: o.ServiceCIDRs[0].Addr().Next().String()}
		},
		"UI": func(o *options.Options) {
			o.UI.Enabled = true
			o.Hubble.Service = true
		},
		"UI behind a proxy":     sample.WithUI,
		"transit":               func(o *options.Options) { o.Transit.Service = "NodePort" },
		"transit at an address": func(o *options.Options) { o.Transit.Addresses = []string{"mesh.example.com:443", "[2001:db8::1]:7970"} },
		"global DNS":            func(o *options.Options) { o.GlobalDNS.Zones = []string{"g.example.com"} },
		"global DNS on nodes": func(o *options.Options) {
			o.GlobalDNS = options.GlobalDNS{Zones: []string{"g.example.com"}, Mode: options.GlobalDNSNodes, RateLimit: -1}
		},
		"global DNS with all settings": func(o *options.Options) {
			o.GlobalDNS = sample.GlobalDNS()
			o.Gateway.Enabled = true
		},
		"cluster labels": func(o *options.Options) { o.ClusterLabels = map[string]string{"area": "eu", "a.io/b": "1"} },
		"transit hub": func(o *options.Options) {
			o.Transit.Service = "NodePort"
			o.Transit.Hub = true
		},
		"transit load balancer": func(o *options.Options) {
			o.Transit = options.Transit{
				Service: "LoadBalancer", ServicePort: 443, TCPOnly: true,
				Annotations: map[string]string{"example.com/type": `a: "b",c`},
			}
		},
		"transit with the user's choice for AWS": func(o *options.Options) {
			o.Transit = options.Transit{Service: "LoadBalancer", Annotations: map[string]string{"service.beta.kubernetes.io/aws-load-balancer-enable-tcp-udp-listener": "false"}}
		},
		"transit through a proxy": func(o *options.Options) {
			o.Transit.TransitProxy = options.TransitProxy{
				Proxy: "https://proxy.test:3128", NoProxy: ".corp.test,10.0.0.0/8", ProxySecret: "login", ProxyCASecret: "ca",
			}
		},
		"transit on another port": func(o *options.Options) {
			o.Transit.Service = "LoadBalancer"
			o.Ports.Transit = 8443
		},
		"SVID volume": func(o *options.Options) {
			o.WorkloadIdentity = options.WorkloadIdentity{Enabled: true, CSIDriver: "csi.causeway.io", KubeletDir: "/var/lib/k0s/kubelet"}
		},
		"no SVID volume": func(o *options.Options) {
			o.WorkloadIdentity = options.WorkloadIdentity{Enabled: true, CSIDriver: "none"}
		},
		"node credentials":         func(o *options.Options) { o.NodeCredentials = true },
		"acknowledged limitations": func(o *options.Options) { o.Acknowledge = problem.Limitations() },
		"load balancer": func(o *options.Options) {
			o.LoadBalancer = settings.LoadBalancer{Algorithm: "maglev", IgnoreExternalIPs: true, L3Interfaces: []string{"wg0"}}
		},
		"ports":        withPorts,
		"pod settings": withPodSettings,
		"agents on delete": func(o *options.Options) {
			o.Agent.UpdateStrategy = options.ParseUpdateStrategy("OnDelete")
			o.Metrics.Port = new(uint16)
			o.Masquerade.Enabled = new(false)
		},
		"limits": func(o *options.Options) {
			o.Limits = options.Limits{
				Addresses: 1250000, Backends: 1000000, Frontends: 70000, PeerEntries: 2000000, Connections: 500000,
				CompanionMemory: 2048,
			}
			o.Hubble.Port = 7959
			o.AliasPodIPs = true
			o.Standby = true
			o.ExclusivePodCIDRs = true
			o.ExternalBackendCIDRs, _ = detect.ParsePrefixes([]string{"192.0.2.0/24", "2001:db8::/64"})
			o.Aliases, _ = detect.ParsePrefixes([]string{"10.192.0.0/12"})
			o.Flows.Export.OTLP = options.FlowOTLP{Endpoint: "192.0.2.7:4317", Insecure: true}
		},
		"workloads":        sample.WithWorkloads,
		"API server by v6": func(o *options.Options) { o.APIServer = options.ParseAPIServer("[2001:db8::1]:6443") },
	} {
		o := sample.Minimal()
		change(&o)
		if err := o.Check(); err != nil {
			t.Fatal(err)
		}
		want := map[string]any{}
		objects, err := Objects(o)
		if err != nil {
			t.Fatal(err)
		}
		all, err := kube.Entries(objects)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range all[2:] { // without the namespace and the options
			want[e.String()] = plain(t, e.Object)
		}
		// A tool that applies the chart again must not undo the controller's scaling.
		delete(want["StatefulSet "+o.Namespace+"/"+StoreName].(map[string]any)["spec"].(map[string]any), "replicas")
		got := render(t, o)
		checkJobOptions(t, name, o, got)
		delete(want, chart.GatewayClass().String()) // A hook creates it.
		maps.DeleteFunc(got, func(what string, _ any) bool {
			return strings.Contains(what, setupName) || (want[what] == nil && strings.Contains(what, ControllerName))
		})
		for what := range want {
			if !reflect.DeepEqual(got[what], want[what]) {
				t.Errorf("%s: %s:\nchart   %v\ninstall %v", name, what, got[what], want[what])
			}
		}
		if len(got) != len(want) {
			t.Errorf("%s: the chart makes %d objects, the installation %d", name, len(got), len(want))
		}
	}
}

func plain(t *testing.T, object any) (out map[string]any) {
	t.Helper()
	text, err := json.Marshal(object)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &out); err != nil {
		t.Fatal(err)
	}
	return out
}

// render returns the objects that Helm renders from the chart.
func render(t *testing.T, o options.Options) map[string]any {
	t.Helper()
	objects, err := renderWith(t, o, "")
	if err != nil {
		t.Fatal(err)
	}
	return objects
}

const (
	chartDir  = "../../deploy/helm/causeway"
	setupName = "causeway-setup"
	valuesKey = "values.json"
)

// renderWith also takes values in YAML, which replace those from the options.
func renderWith(t *testing.T, o options.Options, more string) (map[string]any, error) {
	t.Helper()
	chart, err := loader.Load(chartDir)
	if err != nil {
		t.Fatal(err)
	}
	text, err := o.HelmValues()
	if err != nil {
		t.Fatal(err)
	}
	given, err := common.ReadValues(text)
	if err != nil {
		t.Fatal(err)
	}
	extra, err := common.ReadValues([]byte(more))
	if err != nil {
		t.Fatal(err)
	}
	maps.Copy(given, extra)
	values, err := chartutil.ToRenderValues(chart, given,
		common.ReleaseOptions{Name: "causeway", Namespace: o.Namespace}, common.DefaultCapabilities)
	if err != nil {
		return nil, err
	}
	rendered, err := engine.Render(chart, values)
	if err != nil {
		return nil, err
	}
	out := map[string]any{}
	for name, text := range rendered {
		if path.Ext(name) != ".yaml" {
			continue
		}
		for text := range strings.SplitSeq(text, "\n---\n") {
			var object map[string]any
			if err := yaml.UnmarshalStrict([]byte(text), &object); err != nil {
				t.Fatalf("%s: %v\n%s", name, err, text)
			}
			if object == nil {
				continue
			}
			meta := object["metadata"].(map[string]any)
			what := fmt.Sprint(object["kind"], " ", meta["name"])
			if meta["namespace"] != nil {
				what = fmt.Sprint(object["kind"], " ", meta["namespace"], "/", meta["name"])
			}
			out[what] = object
		}
	}
	return out, nil
}

func TestChartNamesTheStepForARemovedValue(t *testing.T) {
	_, err := renderWith(t, sample.Minimal(), "masqueradePeers: false")
	if err == nil || !strings.Contains(err.Error(), "masqueradePeers was removed in 0.7.0") {
		t.Errorf("got %v", err)
	}

	// A release may have stored this ID.
	objects, err := renderWith(t, sample.Minimal(), "acknowledge: [plugin-policy-bypassed]")
	if err != nil {
		t.Fatal(err)
	}
	r, err := options.ParseRelease("causeway", DefaultNamespace, jobValues(objects, sample.Minimal().Namespace))
	if err != nil || len(r.Acknowledge) > 0 {
		t.Errorf("the setup Job has %v and %v", r.Acknowledge, err)
	}
}
