package install

import (
	"strings"
	"testing"

	"helm.sh/helm/v4/pkg/chart/common"
	"sigs.k8s.io/yaml"

	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

func withPodSettings(o *options.Options) {
	o.ClustersetDNS.Enabled = true
	o.NodeCredentials = true
	o.Controller.Replicas, o.MTU, o.Agent.UpdateStrategy = 3, 1400, options.ParseUpdateStrategy("2")
	for name, w := range o.Workloads() {
		w.PodLabels = map[string]string{"team": name, "tier": "1", naming.LabelComponent: "other"}
		w.PodAnnotations = map[string]string{"example.com/note": `a: "b", {{c}}`, "causeway.io/config": "other"}
		w.PriorityClassName = name + "-class"
	}
}

// jobValues returns the values that the setup Job among the objects reads.
func jobValues(objects map[string]any, namespace string) string {
	configMap := objects["ConfigMap "+namespace+"/"+setupName].(map[string]any)
	return configMap["data"].(map[string]any)[valuesKey].(string)
}

// checkJobOptions checks that the setup Job's options describe the same objects as o.
func checkJobOptions(t *testing.T, name string, o options.Options, objects map[string]any) {
	t.Helper()
	r, err := options.ParseRelease("causeway", o.Namespace, jobValues(objects, o.Namespace))
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	r.SetDefaults()
	if err := r.Check(); err != nil {
		t.Fatalf("%s: the setup Job rejects the values: %v", name, err)
	}
	want, _ := Objects(o)
	got, _ := Objects(r.Options)
	if jsontree.Text(got[2:]) != jsontree.Text(want[2:]) {
		t.Errorf("%s: the setup Job has the options\n%s, want\n%s", name, jsontree.Text(r.Options), jsontree.Text(o))
	}
}

// The chart has always accepted these, so the setup Job must too.
func TestSetupJobAcceptsWhatHelmPasses(t *testing.T) {
	for values, want := range map[string]string{
		"encryption: off": `"encryption":"off"`,
		"bigTCP: on":      `"bigTCP":"on"`,
		"apiServer: {host: '2001:db8::1', port: 443}":     `"apiServer":"[2001:db8::1]:443"`,
		"etcd: {members: 1, nodes: [1000000], token: 12}": `"storeNodes":["1000000"],"storeToken":"12"`,
		"etcd: {}":                              `"storeToken":"cw"`,
		"metrics: {port: 0, labels: {tier: 1}}": `"metrics":{"labels":{"tier":"1"}},"metricsPort":0`,
		`tracing: {sampleRate: "0.25"}`:         `"sampleRate":0.25`,
		"agent: {resources: {limits: {cpu: 2}}, podLabels: {spot: true}}":                  `"spot":"true"`,
		"{workloadIdentity: {ttl: 30m}, transit: {tcpOnly: true}}":                         "",
		"{flows: {export: {file: {compress: true}}}, clustersetDNS: {clusterIP: 1.2.3.4}}": "",
		"{mode: chained, encryption: '', masquerade: {enabled: false}}":                    "",
		"{image: '', enabled: true, global: {password: hunter2}}":                          `"image":"causeway/clustermesh:dev"`,
	} {
		objects, err := renderWith(t, sample.Minimal(), values)
		if err != nil {
			t.Errorf("%s: %v", values, err)
			continue
		}
		r, err := options.ParseRelease("cw", DefaultNamespace, jobValues(objects, DefaultNamespace))
		r.SetDefaults()
		if err == nil {
			err = r.Check()
		}
		if got := jsontree.Text(kubetest.Decoded[any](t, storedOf(t, r.Options))); err != nil || !strings.Contains(got, want) {
			t.Errorf("%s: error %v, or no %s in %s", values, err, want, got)
		}
		if strings.Contains(jsontree.Text(objects), "hunter2") {
			t.Error("a parent chart's global values are in an object")
		}
	}
}

func TestChartFindsThePluginDirectoryOfGKE(t *testing.T) {
	defer func(v common.KubeVersion) {
		common.DefaultCapabilities.KubeVersion = v
	}(common.DefaultCapabilities.KubeVersion)
	common.DefaultCapabilities.KubeVersion.Version = "v1.31.5-gke.1169000"
	for values, want := range map[string]string{"": detect.GKEBinDir, "cni: {binDir: /opt/cni/bin}": options.DefaultCNIBinDir} {
		objects, err := renderWith(t, sample.Minimal(), values)
		if err != nil {
			t.Fatal(err)
		}
		var job struct{ CNI struct{ BinDir string } }
		err = yaml.Unmarshal([]byte(jobValues(objects, DefaultNamespace)), &job)
		if agents := jsontree.Text(objects["DaemonSet "+DefaultNamespace+"/"+AgentName]); err != nil ||
			job.CNI.BinDir != want || !strings.Contains(agents, `"path":"`+want) {
			t.Errorf("%q: the Job has %q (%v), and agents %s", values, job.CNI.BinDir, err, agents)
		}
	}
}
