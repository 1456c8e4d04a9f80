package install

import (
	"errors"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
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
	cluster := clusterOf(t, map[string]string{"pods": forbidden})
	has := Options{ClusterName: "east", Namespace: DefaultNamespace, Image: "causeway:old"}
	has.SetDefaults()
	wanted := has
	wanted.Image = "causeway:new"

	check, err := cluster.CheckUpgradeImage(t.Context(), has, wanted, pullPatience, func(Step) {})
	if err != nil || !strings.Contains(check.Warning, "causeway:new is not verified") {
		t.Errorf("got %+v, %v, want only a warning", check, err)
	}
}
