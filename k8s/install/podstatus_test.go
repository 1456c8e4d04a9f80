package install

import (
	"context"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// testNoPods deletes the quota that admits the agents' pods, so that no pod can
// explain the failure.
func testNoPods(t *testing.T, c *testClient, o options.Options) {
	now := metav1.DeleteOptions{GracePeriodSeconds: new(int64)}
	if err := c.CoreV1().ResourceQuotas(o.Namespace).Delete(t.Context(), "causeway-priorities",
		metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	agents := metav1.ListOptions{LabelSelector: naming.LabelComponent + "=" + naming.AgentComponent}
	set := kube.Named("apps/v1", "DaemonSet", o.Namespace, AgentName)
	set.SetLabels(naming.Labels(naming.AgentComponent))
	testenv.Within(t, 2*time.Minute, "the API server's reason", func() bool {
		// The API server may cache the quota for another half minute, and admit
		// new pods.
		if err := c.CoreV1().Pods(o.Namespace).DeleteCollection(t.Context(), now, agents); err != nil {
			t.Fatal(err)
		}

		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var first progress.Step
		_ = c.rollouts.WaitFor(ctx, set, func(s progress.Step) {
			first = s
			stop()
		})
		return first.Did == progress.Waiting && strings.Contains(first.Text, "insufficient quota")
	})
	if err := c.Install(t.Context(), o, Settings{Report: func(progress.Step) {}}); err != nil {
		t.Fatal(err)
	}
}

func TestExplainAgentsWithSomePodsMissing(t *testing.T) {
	c := clusterOf(t, map[string]string{
		AgentName: "{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: " + AgentName + ", namespace: mesh}, " +
			"status: {desiredNumberScheduled: 2}}",
		"pods":   "[{status: {conditions: [{type: Ready, status: 'True'}]}}]",
		"events": "[{reason: FailedCreate, involvedObject: {kind: DaemonSet, name: " + AgentName + "}, message: exceeded quota}]",
	})

	if _, why := ExplainAgents(t.Context(), c.api.Config, "mesh"); !strings.Contains(why, "exceeded quota") {
		t.Errorf("the explanation is %q", why)
	}
}
