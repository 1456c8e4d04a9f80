package install

import (
	"errors"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"causeway/internal/version"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// Only a broken image rejects an upgrade. Other failures are warnings.
func TestOnlyTheImagesOwnFailureCounts(t *testing.T) {
	for _, c := range []struct {
		status, want string
		broken       bool
	}{
		{"{phase: Failed, containerStatuses: [{state: {terminated: {exitCode: 128}}}]}", "exit code 128", true},
		{"{phase: Pending, containerStatuses: [{state: {waiting: {reason: InvalidImageName}}}]}", "InvalidImageName", true},
		{"{phase: Failed, reason: OutOfpods, message: the node is full}", "the node is full", false},
		{"{phase: Failed, reason: Evicted, containerStatuses: [{state: {terminated: {exitCode: 137}}}]}", "Evicted", false},
		// The kubelet retries.
		{"{phase: Pending, containerStatuses: [{state: {waiting: {reason: ErrImagePull}}}]}", "", false},
	} {
		var pod corev1.Pod
		if err := yaml.Unmarshal([]byte(c.status), &pod.Status); err != nil {
			t.Fatal(err)
		}

		err := failureOf(&pod)
		if errors.Is(err, errBrokenImage) != c.broken || (err == nil) != (c.want == "") {
			t.Errorf("%s: got %v", c.status, err)
		} else if err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %q does not say %q", c.status, err, c.want)
		}
	}
}

func TestUpgradeContinuesIfNoPodCanCheckItsImage(t *testing.T) {
	cluster := clusterOf(t, map[string]string{"pods": kubetest.Forbidden})
	has := options.Options{ClusterName: "east", Namespace: DefaultNamespace, Image: "causeway:old"}
	has.SetDefaults()
	wanted := has
	wanted.Image = "causeway:new"

	check, err := cluster.CheckUpgradeImage(t.Context(), has, wanted, pullTimeout, func(progress.Step) {})
	if err != nil || !strings.Contains(check.Warning, "causeway:new is not verified") {
		t.Errorf("got %+v, %v, want only a warning", check, err)
	}
}

// clusterPrinting returns a cluster in which the pod of an image check prints output.
func clusterPrinting(t *testing.T, output string) *Cluster {
	const pod = "{apiVersion: v1, kind: Pod, metadata: {namespace: causeway, name: check}, status: {phase: Succeeded}}"
	return clusterOf(t, map[string]string{"pods": pod, "check": pod, "log": output + "\n"})
}

func versionLine(v string) string { return "clustermesh " + v + " go1.26.1 linux/amd64" }

func TestUpgradeReadsTheImagesVersion(t *testing.T) {
	has := options.Options{ClusterName: "east", Namespace: DefaultNamespace, Image: "causeway:old"}
	has.SetDefaults()
	wanted := has
	wanted.Image = "causeway:new"

	const unnamed = "names no version"
	for _, c := range []struct{ output, version, rejection string }{
		{versionLine(version.Number), version.Number, ""},
		{versionLine(version.Development) + " (development build, commit 2c32464e)", version.Development, ""},
		{versionLine(version.Previous), version.Previous, ""},
		{versionLine("12.3.4"), "12.3.4", ""},
		{"a warning of the runtime\n" + versionLine(version.Previous), version.Previous, ""},
		{versionLine("0.0.9"), "", "causeway:new is version 0.0.9"},
		{versionLine("(devel)"), "", unnamed},
		{versionLine("777786201234"), "", unnamed},
		{"nginx version: " + version.Previous, "", unnamed},
		{"", "", unnamed},
	} {
		check, err := clusterPrinting(t, c.output).CheckUpgradeImage(t.Context(), has, wanted, pullTimeout, func(progress.Step) {})
		if check != (ImageCheck{Version: c.version}) || (err == nil) != (c.rejection == "") {
			t.Errorf("%q: got %+v and %v, want the version %q", c.output, check, err, c.version)
		} else if err != nil && !strings.Contains(err.Error(), c.rejection) {
			t.Errorf("%q: %q does not say %q", c.output, err, c.rejection)
		}
	}
}

func TestNewOptionNeedsANewImage(t *testing.T) {
	markNew(t, "max-connections")
	has := options.Options{ClusterName: "east", Namespace: DefaultNamespace, Image: "causeway:installed"}
	has.SetDefaults()
	wanted := has
	wanted.Limits.Connections = 500_000

	for v, rejected := range map[string]bool{version.Previous: true, version.Development: false, version.Number: false} {
		_, err := clusterPrinting(t, versionLine(v)).CheckUpgradeImage(t.Context(), has, wanted, pullTimeout, func(progress.Step) {})
		if (err != nil) != rejected || (rejected && !strings.Contains(err.Error(), "lacks --max-connections")) {
			t.Errorf("%s: got %v", v, err)
		}
	}
}

func TestRollbackAcceptsOnlyThePreviousImage(t *testing.T) {
	o := options.Options{ClusterName: "east", Namespace: DefaultNamespace}
	o.SetDefaults()
	for v, accepted := range map[string]bool{
		version.Previous: true, version.Previous + "-dev": true, version.Number: false, "0.0.9": false, "(devel)": false,
	} {
		got, err := clusterPrinting(t, versionLine(v)).CheckRollbackImage(t.Context(), o)
		if accepted && (got != v || err != nil) {
			t.Errorf("%s: got %q and %v", v, got, err)
		}
		if !accepted && (err == nil || !strings.Contains(err.Error(), "is not version "+version.Previous)) {
			t.Errorf("%s: got %v, want a rejection", v, err)
		}
	}
}
