package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install"
	"causeway/testbed"
)

const inspectedPod = `{apiVersion: v1, kind: Pod, metadata: {name: app, labels: {app: app}}, spec: {terminationGracePeriodSeconds: 0,
  volumes: [{name: ca, configMap: {name: causeway-inspection-ca}}],
  containers: [{name: app, image: agnhost, args: [pause], volumeMounts: [{name: ca, mountPath: /etc/inspection}]}]}}`

// The controller has the RBAC permissions of an installation.
func TestKubernetesTLSInspection(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	testenv.Tools(t, "curl")
	parallel(t)
	bed := mustUp(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1, Kubernetes: true, TLSInspection: true, NodeGrace: time.Hour})
	s := site{&kubeMesh{kube: &kube{T: t, bed: bed}, namespace: "default"}}
	origin := newSignedPair(t, time.Now().Add(time.Hour), inspectedName)
	serveOrigin(t, bed.Internals().KVStoreNS("east"), goodPort, origin)
	wantResponse := func(method, path, want string) {
		t.Helper()
		curl := fmt.Sprintf(`curl -sS --noproxy '*' --cacert /etc/inspection/ca.crt --connect-to ::%s:%d -X %s -w ' %%{http_code}' https://%s%s 2>&1; true`,
			mustState(t, bed).Clusters[0].KVStore.Address, goodPort, method, inspectedName, path)
		s.says("east", want, "exec", "app", "--", "sh", "-c", curl)
	}
	wantCondition := func(field, want string) {
		t.Helper()
		s.says("east", want, "get", "ciliumnetworkpolicy/app", "-o", `jsonpath={.status.conditions[?(@.type=="KeysReady")].`+field+"}")
	}

	s.apply("east", string(install.CRDs()))
	s.kubectl("wait", "--for=condition=Established", "crds", "--all", inTime)
	s.create("east", inspectedPod, secretWith("token", "value", "Bearer s3cret"), written("CiliumNetworkPolicy", "app, "+inspectAnnotation,
		`endpointSelector: {matchLabels: {app: app}}, egress: [{toPorts: [{serverNames: [`+inspectedName+`], `+inspectedRules+`}]}]`))
	s.in("east", "wait", "--for=condition=Ready", "pod/app", inTime)
	wantCondition("message", "Secret default/origin-ca: it does not exist")
	wantResponse("GET", "/open", "internal error")

	s.create("east", secretWith("origin-ca", "ca.crt", origin.ca))
	wantResponse("GET", "/token", "HTTP/2.0Bearer s3cret 200")
	wantResponse("DELETE", "/open", "403")
	wantCondition("status", "True")

	// Only the proxy has the keys now.
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	m := &mesh{T: t, bed: bed}
	m.kill(testbed.Victim{Kind: "controller", Cluster: "east"})
	m.kill(agent)
	m.start(agent)
	s.eventually("the outage in policy status", func() string {
		if said, _ := run(t, bed, "east/node1", "clustermesh", "policy", "status"); !strings.Contains(said, "the controller is unavailable") {
			return said
		}
		return ""
	})
	wantResponse("GET", "/token", "HTTP/2.0Bearer s3cret 200")
}
