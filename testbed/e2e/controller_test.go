package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/k8s/controller"
	"causeway/k8s/install"
	"causeway/testbed"
	"causeway/testbed/internal/plan"
)

// oldCRD serves a Gateway API kind only in an older version.
func oldCRD(kind, plural, scope, version string) string {
	return fmt.Sprintf(`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
  metadata: {name: %[2]s.gateway.networking.k8s.io, annotations: {api-approved.kubernetes.io: "unapproved, for a test"}},
  spec: {group: gateway.networking.k8s.io, scope: %[3]s, names: {kind: %[1]s, plural: %[2]s}, versions: [{name: %[4]s, served: true, storage: true,
    subresources: {status: {}}, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}`, kind, plural, scope, version)
}

func (s site) controllerCommand(more ...string) []string {
	c := mustState(s.T, s.bed).Clusters[0]
	ca := filepath.Join(s.bed.Internals().PKI("east"), "ca")
	return append([]string{
		"clustermesh", "controller", "--namespace=default", "--kubeconfig=" + s.bed.Internals().AdminKubeconfig("east"),
		"--etcd-endpoints=https://" + plan.KVStoreEndpoint(c.KVStore.Address), "--ca=" + ca + ".crt", "--ca-key=" + ca + ".key",
	}, more...)
}

// startReplica runs a controller until stop sends it SIGTERM.
func (s site) startReplica(name string, flags ...string) (stop func()) {
	s.Helper()
	socket := s.bed.Internals().Path(name + ".sock")
	log, err := os.Create(s.bed.Internals().Path(name + ".log"))
	if err != nil {
		s.Fatal(err)
	}
	pool := mustState(s.T, s.bed).Clusters[0].AddressPool()[0]
	argv := s.controllerCommand(append(flags, "--address-pool="+pool.String(), "--health-socket="+socket)...)
	done := make(chan struct{})
	ctx, cancel := context.WithCancel(s.Context())
	go func() {
		defer close(done)
		defer log.Close()
		_, _ = s.bed.Exec(ctx, testbed.Target{Cluster: "east"}, argv, testbed.Stdio{Out: log, Err: log})
	}()
	stop = func() { cancel(); <-done }
	s.Cleanup(stop)
	s.eventually("readiness of "+name, func() string {
		if err := controller.Ready(ctx, socket); err != nil {
			return err.Error()
		}
		return ""
	})
	return stop
}

// The controller goes through a cluster's life: no CRDs, old ones, a new leader,
// the loss of etcd's data, and removal.
func TestKubernetesController(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	parallel(t)
	bed := mustUp(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1, Kubernetes: true, NodeGrace: time.Hour})
	s := site{&kubeMesh{kube: &kube{T: t, bed: bed}, namespace: "default"}}
	stop := s.startReplica("pool")
	s.create("east", sitePod("web", "web"), siteService("web", "web", "", "type: LoadBalancer"))
	plain := s.addresses("service/web", 1)
	s.waitServers(plain[0], "any", "web")

	stopLeader := s.startReplica("leader", "--gateway")
	stop()
	classes := strings.Split(string(install.GatewayClasses()), "---\n")
	s.create("east", classes[len(classes)-1], `{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web},
  spec: {ingressClassName: causeway, defaultBackend: {service: {name: web, port: {number: 80}}}}}`)
	s.waitServers(s.addresses("ingress/web", 1)[0], "any", "web")

	s.create("east", oldCRD("GatewayClass", "gatewayclasses", "Cluster", "v1beta1"), oldCRD("Gateway", "gateways", "Namespaced", "v1beta1"),
		oldCRD("HTTPRoute", "httproutes", "Namespaced", "v1beta1"))
	s.kubectl("wait", "--for=condition=Established", "crds", "--all", inTime)
	old := strings.NewReplacer("gateway.networking.k8s.io/v1", "gateway.networking.k8s.io/v1beta1").Replace
	s.create("east", old(classes[len(classes)-2]), old(siteGateway), old(siteRoute("one", "name: web")))
	edge := s.addresses("gateway/edge", 1)[0]
	s.waitServers(edge, "one.example", "web")
	s.kubectl("annotate", "crd", "gatewayclasses.gateway.networking.k8s.io", "gateway.networking.k8s.io/bundle-version=v0.8.1")
	s.waitField("gatewayclass/causeway", `.status.conditions[?(@.type=="SupportedVersion")].status`, "False")

	stop = s.startReplica("standby", "--gateway")
	stopLeader()
	s.create("east", old(siteRoute("two", "name: web")))
	s.waitServers(edge, "two.example", "web")

	etcd := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	if err := bed.Kill(t.Context(), etcd); err != nil {
		t.Fatal(err)
	}
	s.in("east", "delete", "httproute", "one")
	if err := os.RemoveAll(bed.Internals().Path("east", "kvstore", "data")); err != nil {
		t.Fatal(err)
	}
	if err := bed.Start(t.Context(), etcd); err != nil {
		t.Fatal(err)
	}
	s.waitServers(edge, "one.example", "")
	s.waitServers(edge, "two.example", "web")
	if now := s.addresses("service/web", 1); !slices.Equal(now, plain) {
		t.Errorf("the Service's address changed from %v to %v", plain, now)
	}

	stop()
	if out, code := run(t, bed, "east/kvstore", s.controllerCommand("--remove")...); code != 0 {
		t.Fatal(out)
	}
	s.waitField("services", ".items[*].metadata.name", "kubernetes web")
	s.waitField("service/web", ".status", `{"loadBalancer":{}}`)
	s.waitServers(edge, "two.example", "")
}
