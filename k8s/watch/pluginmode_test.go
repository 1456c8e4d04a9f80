package watch

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestPluginsWithUnreadableIsolationCloseTheMode(t *testing.T) {
	w := &pluginWatch{changed: func() {}, plugins: map[string]string{}}
	for env, closed := range map[string]bool{
		"NETWORK_POLICY_ENFORCING_MODE=strict":      true,
		"NETWORK_POLICY_ENFORCING_MODE=standard":    false,
		"ETCD_ENDPOINTS=":                           true, // Calico's manifest takes it from a ConfigMap.
		"DATASTORE_TYPE=etcdv3":                     true,
		"DATASTORE_TYPE=kubernetes ETCD_ENDPOINTS=": false,
	} {
		var container corev1.Container
		for setting := range strings.FieldsSeq(env) {
			name, value, _ := strings.Cut(setting, "=")
			container.Env = append(container.Env, corev1.EnvVar{Name: name, Value: value})
		}

		spec := corev1.PodSpec{HostNetwork: true, Containers: []corev1.Container{container}}
		tenant := corev1.PodSpec{Containers: spec.Containers}
		_ = w.put(&corev1.Pod{Namespace: "kube-system", Spec: spec}, &corev1.Pod{Namespace: "tenant", Spec: tenant})
		if m := w.mode(); m.Closed() != closed {
			t.Errorf("%s: got %#v", env, m)
		}
	}
}
