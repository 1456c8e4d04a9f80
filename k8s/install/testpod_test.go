package install

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"k8s.io/client-go/rest"

	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/progress"
)

func TestRunTestPod(t *testing.T) {
	const (
		ready   = "status: {conditions: [{type: Ready, status: 'True'}]}"
		tainted = "{metadata: {name: n0}, spec: {taints: [{key: dedicated, effect: NoSchedule}]}, " + ready + "}"
		plain   = "{metadata: {name: n1}, " + ready + "}"
		ran     = "containerStatuses: [{state: {terminated: {exitCode: 0}}}]"
	)
	for name, tc := range map[string]struct {
		nodes, status, event, rejection, want string
		fails, created, interrupt             bool
		timeout                               time.Duration
	}{
		"it starts":    {nodes: tainted + "," + plain, status: ran, want: "ready started on node n1", created: true},
		"only taints":  {nodes: tainted, status: ran, want: "such as dedicated:NoSchedule", created: true},
		"no kubelet":   {nodes: "{metadata: {name: n1}}", want: "not tested: no node has a ready agent"},
		"over a quota": {nodes: plain, rejection: "{apiVersion: v1, kind: Status, status: Failure, message: exceeded quota}", want: "not tested: exceeded quota"},
		"a full node":  {nodes: plain, status: "phase: Failed, message: out of pods", want: "did not run the pod: out of pods", created: true},
		"an interrupt": {nodes: plain, interrupt: true, want: "[] context canceled", fails: true, created: true},
		"no time left": {nodes: plain, timeout: time.Second, want: "not tested: the timeout expired", created: true},
		"a wrong directory": {
			nodes: plain, event: `failed to find plugin "causeway-cni" in path [/usr/lib/cni]`,
			want: "--cni-bin-dir to /usr/lib/cni", fails: true, created: true,
		},
	} {
		pod := "{apiVersion: v1, kind: Pod, metadata: {name: test, namespace: mesh}, spec: {nodeName: n1}, status: {" + tc.status + "}}"
		cfg := rest.CopyConfig(clusterOf(t, map[string]string{
			"nodes": "[" + tc.nodes + "]", "test": pod, "created": cmp.Or(tc.rejection, pod),
			"pods":   "[{spec: {nodeName: n0}, " + ready + "}, {spec: {nodeName: n1}, " + ready + "}]",
			"events": "[{reason: FailedCreatePodSandBox, involvedObject: {kind: Pod, name: test}, message: '" + tc.event + "'}]",
		}).api.Config)
		ctx, cancel := context.WithTimeout(t.Context(), cmp.Or(tc.timeout, time.Minute))
		defer cancel()
		deleted := false
		cfg.Wrap(func(next http.RoundTripper) http.RoundTripper {
			return roundTripper(func(r *http.Request) (*http.Response, error) {
				if r.Method == http.MethodPost {
					r.URL.Path += "/created"
				}
				if tc.interrupt && strings.HasSuffix(r.URL.Path, "/events") {
					cancel()
				}
				deleted = deleted || r.Method == http.MethodDelete
				return next.RoundTrip(r)
			})
		})
		c, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}

		var steps []progress.Step
		err = RunTestPod(ctx, c, sample.Minimal(), func(s progress.Step) { steps = append(steps, s) })
		if (err != nil) != tc.fails || !strings.Contains(fmt.Sprint(steps, err), tc.want) || deleted != tc.created {
			t.Errorf("%s: steps %v, error %v, deleted %t; want %q", name, steps, err, deleted, tc.want)
		}
	}
}
