package install

import (
	"cmp"
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

func withPorts(o *options.Options) {
	o.Ports.WireGuard = []uint16{51881, 51882}
	o.WorkloadIdentity.Enabled = true
	for i, p := range o.Ports.Options() {
		*p.Port = uint16(9000 + i)
	}
}

func TestNoDefaultPortRemains(t *testing.T) {
	o := sample.Minimal()
	withPorts(&o)
	objects := jsontree.Text(render(t, o))
	for _, p := range o.Ports.Options() {
		if strings.Contains(objects, ":"+jsontree.Text(p.Default)) || !strings.Contains(objects, jsontree.Text(*p.Port)) {
			t.Errorf("ports.%s is not %d everywhere", p.Value, *p.Port)
		}
	}
}

func TestEveryPodHasItsComponentsSettings(t *testing.T) {
	o := sample.Minimal()
	sample.WithWorkloads(&o)
	objects := render(t, o)
	undo, err := chart.UndoDaemonSet(o, chart.UndoPlan{})
	if err != nil {
		t.Fatal(err)
	}
	objects["undo"] = undo
	settingsOf := map[string]string{naming.AgentComponent: "agent", naming.UndoComponent: "agent", naming.StoreComponent: "etcd"}
	pods := 0
	for name, object := range objects {
		var workload struct {
			Spec struct{ Template *corev1.PodTemplateSpec }
		}
		if err := json.Unmarshal([]byte(jsontree.Text(object)), &workload); err != nil || workload.Spec.Template == nil {
			continue
		}
		pods++
		pod := workload.Spec.Template.Spec
		component := cmp.Or(settingsOf[workload.Spec.Template.Labels[naming.LabelComponent]], "controller")
		tolerations := jsontree.Text(pod.Tolerations)
		if len(pod.ImagePullSecrets) != 1 || pod.NodeSelector["pool"] != component ||
			!strings.Contains(tolerations, `"value":"`+component) ||
			!strings.Contains(tolerations, corev1.TaintNodeNotReady) {
			t.Errorf("%s has %v, %v and %s", name, pod.ImagePullSecrets, pod.NodeSelector, tolerations)
		}
		for _, c := range append(pod.InitContainers, pod.Containers...) {
			if c.Resources.Limits.Memory().String() != "1Gi" {
				t.Errorf("%s: container %s has %v", name, c.Name, c.Resources)
			}
		}
	}
	if pods < 5 {
		t.Errorf("found %d pod templates", pods)
	}
}

func TestChartRejectsBadValues(t *testing.T) {
	for values, want := range map[string]string{
		"clustername: east":                                       "clustername",
		"etcd: {memebers: 3}":                                     "memebers",
		"etcd: {members: 2}":                                      "members",
		"etcd: {members: 3, nodes: [a]}":                          "one node for each",
		"mode: overlay":                                           "mode",
		"clusterID: 256":                                          "clusterID",
		"podCIDRs: [10.0.0.0/33]":                                 "podCIDRs",
		"podCIDRs: 10.0.0.0/16":                                   "podCIDRs",
		"ports: {peering: 65536}":                                 "peering",
		"ports: {peering: 7964}":                                  "metrics.port and ports.peering",
		"ports: {wireguard: [51881]}":                             "wireguard",
		"agent: {resources: {limit: {memory: 1Gi}}}":              "limit",
		"agent: {resources: {limits: {memory: 1GB}}}":             "memory",
		"controller: {tolerations: [{effect: Never}]}":            "effect",
		"controller: {nodeSelector: {dedicated: true}}":           "dedicated",
		"imagePullSecrets: [registry]":                            "imagePullSecrets",
		"agent: {updateStrategy: {rollingUpdate: {maxSurge: 1}}}": "maxSurge",
		"controller: {replicas: 0}":                               "replicas",
		"metrics: {podmonitor: true}":                             "podmonitor",
		"workloadIdentity: {enabled: true, ttl: 1 hour}":          "ttl",
	} {
		if _, err := renderWith(t, sample.Minimal(), values); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error about %s", values, err, want)
		}
	}
	for _, values := range []string{"encryption: off", "apiServer: {host: '2001:db8::1', port: 443}", "global: {team: a}", "agent: {resources: {limits: {cpu: 2}}}"} {
		if _, err := renderWith(t, sample.Minimal(), values); err != nil {
			t.Errorf("%s: %v", values, err)
		}
	}
}

func TestPodOptionsAreStored(t *testing.T) {
	o := sample.Minimal()
	withPorts(&o)
	sample.WithWorkloads(&o)
	text := storedOf(t, o)
	stored, err := options.ParseStored(&corev1.ConfigMap{Data: map[string]string{options.StoredKey: text}}, yaml.UnmarshalStrict)
	if err != nil || jsontree.Text(podOf(t, o, naming.AgentComponent)) != jsontree.Text(podOf(t, *stored, naming.AgentComponent)) ||
		!reflect.DeepEqual(o.Ports, stored.Ports) {
		t.Errorf("error %v; stored:\n%s", err, text)
	}
}
