package e2e

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"causeway/identity/pki"
	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed/internal/bedtest"
)

// releasedIngress takes a certificate and its key.
const releasedIngress = `
{apiVersion: v1, kind: Secret, metadata: {name: tls}, stringData: {tls.crt: %q, tls.key: %q}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  tls: [{hosts: [shop.example], secretName: tls}]
  rules:
  - host: shop.example
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: shop, port: {number: 80}}}}]}
`

// An Ingress in east reaches its only backend, in west, through upgrades and a
// rollback. That needs the stored gateway, node credentials and paths.
func TestUpgradeKeepsGatewayAndTransit(t *testing.T) {
	testenv.Merge(t, testenv.Upgrade)
	testenv.Tools(t, "curl", "nft", "haproxy")
	t.Parallel()
	old, now := releasedBed(t, "--nodes", "1", "--node-credentials", "--nat", "east=load-balancer,west=dial-out")
	ca, err := pki.NewAuthority("sites", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	pair, err := ca.Issue(pki.Request{User: "sites", Server: true, Hosts: []string{"shop.example"}}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	file := func(content string) string {
		path := filepath.Join(t.TempDir(), "file")
		bedtest.WriteFile(t, path, content)
		return path
	}
	old.run("testbed", "pod", "run", "west/node1", "shop", "--labels", "app=shop", "--ready-port", "8080", "--",
		"clustermesh", "testbed", "serve", "--name", "west")
	for _, node := range []string{"east/node1", "west/node1"} {
		old.run("service", "apply", "--node", node, "-f", file(releasedService))
	}
	old.run("gateway", "apply", "--node", "east/node1", "-f", file(fmt.Sprintf(releasedIngress, pair.Cert, pair.Key)))
	var east api.Status
	if err := json.Unmarshal([]byte(old.run("status", "--wait", "2m", "-o", "json", "--node", "east/node1")), &east); err != nil {
		t.Fatal(err)
	}
	caFile := file(string(ca.CertPEM()))
	check := func(when string) {
		for _, node := range []string{"east/node1", "west/node1"} {
			old.run("status", "--wait", "2m", "--node", node)
			if peers := old.run("peers", "-o", "json", "--node", node); !strings.Contains(peers, `"transit"`) {
				t.Errorf("%s, %s has lost its path: %s", when, node, peers)
			}
		}
		(&mesh{T: t}).eventually("the Ingress "+when, func() string {
			out, err := old.try("testbed", "exec", "--dir", old.dir, "east/kvstore", "--", "curl", "-sS", "--noproxy", "*",
				"-m", "5", "--cacert", caFile, "--connect-to", "::"+east.Address+":", "https://shop.example/")
			if !strings.Contains(out, `"servedBy":"west"`) {
				return fmt.Sprint(out, err)
			}
			return ""
		})
	}
	check("before the upgrade")
	gateways := old.fields("gateway", "list", "--node", "east/node1")

	for _, step := range []struct {
		what, cluster string
		to            program
	}{{"east's upgrade", "east", now}, {"west's upgrade", "west", now}, {"east's rollback", "east", old}} {
		old.switchTo(step.to, step.cluster)
		check("after " + step.what)
		if gone := without(gateways, now.fields("gateway", "list", "--node", "east/node1")); len(gone) > 0 {
			t.Errorf("after %s, gateway list lacks the fields %q", step.what, gone)
		}
	}
}
