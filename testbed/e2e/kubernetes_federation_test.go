package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// The installed controller has the permissions that
// docs/use/workload-identity.md#federation needs.
func TestKubernetesSPIFFEFederation(t *testing.T) {
	testenv.Release(t, testenv.Install)
	parallel(t)
	k := ownKubernetes(t, testbed.Options{
		Clusters: []string{"east", "west"}, Nodes: 1, Bare: true,
	})
	installSPIFFEApp(t, k.bed)
	var both errgroup.Group
	for _, args := range [][]string{
		{"--context", "east", "--svid-dns-domain", "cluster.local", "--bundle-endpoint-port", "8444"},
		{"--context", "west", "--trust-domain", "prod.example.org", "--svid-granularity", "pod"},
	} {
		both.Go(func() error {
			common := []string{"install", "--etcd-members", "1", "--workload-identity", "--svid-ttl", svidTTL}
			_, err := k.clustermesh(append(common, args...)...)
			return err
		})
	}
	if err := both.Wait(); err != nil {
		t.Fatal(err)
	}
	apply := func(cluster, manifest string) {
		if _, err := k.try(manifest, "--context", cluster, "apply", "-f", "-"); err != nil {
			t.Fatal(err)
		}
	}
	wantOutput := func(want string, args ...string) {
		t.Helper()
		k.eventually(want+" in "+strings.Join(args, " "), func() string {
			if out, _ := k.clustermesh(args...); !strings.Contains(out, want) {
				return "it prints " + out
			}
			return ""
		})
	}
	apply("east", spiffePod)
	apply("west", spiffePod)
	k.must("connect", "--context", "east", "--to", "west")
	wantOutput("the trust bundle of cluster west is rejected", "status", "--verbose", "--context", "east")

	istio, err := pki.NewAuthority("istio", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	declaration := fmt.Sprintf("{peers: {west: prod.example.org}, trustDomains: [{name: cluster.local, bundle: %q}]}",
		istio.CertPEM())
	apply("east", fmt.Sprintf(`{apiVersion: v1, kind: ConfigMap,
  metadata: {name: causeway-federation, namespace: causeway-system}, data: {federation.yaml: %q}}`, declaration))
	app := func(cluster, domain, path string) spiffeApp {
		k.kubectl("--context", cluster, "wait", "--for=condition=Ready", "pod/app", inTime)
		ip := k.kubectl("--context", cluster, "get", "pod/app", "-o", "jsonpath={.status.podIP}")
		return spiffeApp{
			cluster: cluster, domain: domain, id: "spiffe://" + domain + path,
			ip: addr(ip), netns: k.bed.Internals().NodeNS(cluster, "node1"),
		}
	}
	p := spiffePair{
		T: t, bed: k.bed, eventually: k.eventually, east: app("east", "east.causeway", "/ns/default/sa/web"),
		west: app("west", "prod.example.org", "/ns/default/sa/web/pod/app"),
	}
	p.waitMTLS()
	east := p.ask(p.east, "/bundles")
	west := p.ask(p.west, "/bundles")
	if !strings.Contains(east, "cluster.local=1") || strings.Contains(west, "cluster.local") {
		t.Errorf("east's pod has %s and west's %s, but only east declares cluster.local", east, west)
	}

	wantOutput("BEGIN CERTIFICATE", "svid", "bundle", "--context", "east")
	k.eventually("the bundle in its ConfigMap", func() string {
		out := k.kubectl("--context", "east", "-n", "causeway-system", "get", "configmap/causeway-trust-bundle",
			"-o", `jsonpath={.data.bundle\.pem}{.data.bundle\.spiffe}`)
		if !strings.Contains(out, "BEGIN CERTIFICATE") || !strings.Contains(out, "spiffe_sequence") {
			return "it has " + out
		}
		return ""
	})
	k.auditedPermissions("east") // Nothing was denied.
}
