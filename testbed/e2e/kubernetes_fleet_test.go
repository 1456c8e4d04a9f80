package e2e

import (
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// fleetPeering takes the peer, a secret, an endpoint and more of the spec.
const fleetPeering = `
apiVersion: v1
kind: Secret
metadata: {name: %[1]s, namespace: causeway-system}
stringData: {sharedSecret: %[2]s}
---
apiVersion: causeway.io/v1
kind: Peering
metadata: {name: %[1]s}
spec: {secretRef: {name: %[1]s}, endpoints: [%[3]s], %[4]s}
`

const boundedHeadless = `
apiVersion: v1
kind: Service
metadata:
  name: bounded
  namespace: fleet
  annotations: {service.cilium.io/global: "true", causeway.io/only-clusters: area=eu}
spec: {clusterIP: None, selector: {app: shop}, ports: [{port: 8080}]}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: bounded, namespace: fleet}
`

// east and west have Peerings only with admin, whose labels for them decide a boundary.
func TestKubernetesFleet(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	clusters := []string{"east", "west", "admin"}
	k := ownKubernetes(t, testbed.Options{Clusters: clusters, Nodes: 1, Bare: true})
	var installs errgroup.Group
	for _, c := range clusters {
		installs.Go(func() error {
			_, err := k.clustermesh("install", "--etcd-members", "1", "--cluster-labels", "area=eu", "--context", c)
			return err
		})
	}
	if err := installs.Wait(); err != nil {
		t.Fatal(err)
	}
	declare := func(cluster, peer, secret, spec string) {
		at := mustState(t, k.bed).Clusters[slices.Index(clusters, peer)].Nodes[0].Address
		k.apply(cluster, fmt.Sprintf(fleetPeering, peer, secret, at, spec))
	}
	for _, c := range clusters[:2] {
		secret := rand.Text() + rand.Text()
		declare("admin", c, secret, "introduce: true, labels: {area: eu}")
		declare(c, "admin", secret, "acceptIntroductions: {labels: [area]}")
	}
	inEast := func(args ...string) func() (string, error) {
		return func() (string, error) { return k.try("", append([]string{"--context", "east"}, args...)...) }
	}
	k.awaitOutput(inEast("get", "peerings", "-o", "yaml"), "connected with cluster west", "reason: Complete")
	t.Log("\n" + k.kubectl("--context", "east", "get", "peerings", "-o", "wide"))

	m := k.mesh("fleet", 1, podDrain)
	both := slices.Concat(m.pods("east"), m.pods("west"))
	k.apply("east", boundedHeadless)
	k.apply("west", boundedHeadless)
	m.in("east", "annotate", "service", "shop", "causeway.io/only-clusters=area=eu")
	awaitSlices := func(want int) {
		t.Helper()
		k.eventually(fmt.Sprintf("the headless Service and its import have %d slices from west", want), func() string {
			out := m.in("east", "get", "endpointslices", "-o", "name", "-l", "multicluster.kubernetes.io/source-cluster=west")
			if strings.Count(out, "/bounded-")+strings.Count(out, "/derived-") != want {
				return "there are: " + out
			}
			return ""
		})
	}
	awaitSlices(2)
	m.waitAnswers("east", both...)

	// west still announces area=eu.
	k.kubectl("--context", "admin", "patch", "peering", "west", "--type=merge", "-p", `{"spec": {"labels": {"area": "us"}}}`)
	awaitSlices(0)
	m.waitAnswers("east", m.pods("east")...)
	k.awaitOutput(func() (string, error) { return k.clustermesh("peers", "--context", "east") },
		"west: labels area=us (assigned); area=eu (announced)")
	m.in("east", "annotate", "--overwrite", "service", "shop", "causeway.io/only-clusters=eu")
	k.awaitOutput(func() (string, error) { return k.clustermesh("status", "--verbose", "--context", "east") },
		"fleet/shop: it has no backends, because the selector is invalid")

	k.kubectl("--context", "admin", "delete", "peerings", "--all")
	k.awaitOutput(inEast("get", "peering", "admin", "-o", "yaml"), "PeerDisconnected", "reason: Incomplete")
	m.in("east", "annotate", "service", "shop", "causeway.io/only-clusters-")
	m.waitAnswers("east", both...)
	k.auditedPermissions("east") // Nothing was denied.
}
