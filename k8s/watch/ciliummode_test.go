package watch

import (
	"errors"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/yaml"
)

func TestCiliumSettingsPrecedence(t *testing.T) {
	for _, c := range []struct{ config, env, args, want string }{
		{"", "", "", "default"},
		{"Always\n", "", "--enable-policy-secrets-sync=never", "always"},
		{"default", "never", "", "never"},
		{"never", "never", "--enable-policy=always", "always"},
		{"never", "", "--policy-audit-mode --enable-policy always", "always with audit"},
		{"sometimes", "", "--policy-audit-mode", "always"},
	} {
		m := CiliumPolicyMode("cilium", map[string]string{"enable-policy": c.config}, corev1.PodSpec{
			Containers: []corev1.Container{{
				Args: strings.Fields(c.args), Env: []corev1.EnvVar{{Name: "CILIUM_ENABLE_POLICY", Value: c.env}},
			}},
		})
		if m.String() != c.want || (m.Problem != "") != (c.config == "sometimes") {
			t.Errorf("%q: got %#v", c, m)
		}
	}
}

func TestCiliumModeFailsClosed(t *testing.T) {
	w := &ciliumWatch{changed: func() {}, nodeConfigs: map[types.NamespacedName]nodeConfig{}}
	want := func(after time.Duration, name, problem string) {
		t.Helper()
		m, listed := w.mode(time.Now().Add(after))
		if !listed || m.String() != name || !strings.Contains(m.Problem, problem) || (problem == "" && m.Problem != "") {
			t.Errorf("got %#v, %t; want %s and the problem %q", m, listed, name, problem)
		}
	}
	run := func(namespace string, hostNetwork bool) {
		_ = w.putAgents(&corev1.Pod{
			Namespace: namespace, Spec: corev1.PodSpec{HostNetwork: hostNetwork},
		})
	}
	if m, listed := w.mode(time.Now()); listed {
		t.Errorf("the mode is %s before any response", m)
	}
	forbidden := apierrors.NewForbidden(corev1.Resource("configmaps"), "", errors.New("no rule"))
	w.noteRequest(forbidden)
	want(0, "always", "RBAC")

	w.noteRequest(nil)
	w.configs = map[string]map[string]string{"tenant": {"enable-policy": "never"}, "network": nil}
	run("tenant", false)
	want(0, "always", "there is no ConfigMap")
	run("network", true)
	want(0, "default", "")

	w.noteRequest(errors.New("connection refused"))
	want(time.Hour, "default", "")
	w.noteRequest(forbidden)
	want(0, "default", "")
	want(time.Hour, "always", "RBAC")

	w.noteRequest(nil)
	run("tenant", true)
	want(0, "always", "disagree")

	w.nodeConfigs = nil
	w.nodeConfigsForbidden = true
	want(0, "always", "CiliumNodeConfigs")
}

func TestCiliumNodeConfigsTightenTheMode(t *testing.T) {
	const edge = "nodeSelector: {matchLabels: {pool: edge}}, "
	for _, c := range []struct{ config, namespace, spec, want string }{
		{"default", "kube-system", edge + "defaults: {enable-policy: always, policy-audit-mode: 'false'}", "always"},
		{"never", "kube-system", "nodeSelector: {}, defaults: {enable-policy: default}", "default with audit"},
		{"never", "kube-system", edge + "defaults: {debug: 'true'}", "never"},
		{"always", "kube-system", edge + "defaults: {enable-policy: never}", "always with audit"},
		{"default", "tenant", edge + "defaults: {enable-policy: always}", "default with audit"},
		{"default", "kube-system", "nodeSelector: {matchLabels: {pool: core}}, defaults: {enable-policy: always}", "default with audit"},
		{"default", "kube-system", "defaults: {enable-policy: always}", "default with audit"},
	} {
		w := &ciliumWatch{
			changed: func() {}, agents: map[string]corev1.PodSpec{}, nodeConfigs: map[types.NamespacedName]nodeConfig{},
			configs: map[string]map[string]string{"kube-system": {"enable-policy": c.config, "policy-audit-mode": "true"}},
		}
		var o unstructured.Unstructured
		if err := yaml.Unmarshal([]byte("{metadata: {namespace: "+c.namespace+"}, spec: {"+c.spec+"}}"), &o.Object); err != nil {
			t.Fatal(err)
		}
		_ = w.putNodeConfigs(&o)
		w.setNodeLabels(labels.Set{"pool": "edge"})

		if m, _ := w.mode(time.Now()); m.String() != c.want {
			t.Errorf("%+v: the mode is %s", c, m)
		}
	}
}
