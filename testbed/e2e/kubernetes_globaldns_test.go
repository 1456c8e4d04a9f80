package e2e

import (
	"fmt"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

const nameThief = `
apiVersion: v1
kind: Service
metadata: {name: thief, namespace: kube-public}
spec: {type: LoadBalancer, ports: [{port: 80}]}
`

// An installed cluster serves the names of a Gateway and a Service through its load
// balancer, with per-node credentials and only the installed RBAC rules.
func TestKubernetesInstallGlobalDNS(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Tools(t, "dig")
	parallel(t)
	k := ownKubernetes(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1, Bare: true})
	const gatewayIP, plainIP, serverIP = "198.19.1.10", "198.19.1.11", "198.19.1.12"
	resolves := func(name, want string) {
		t.Helper()
		for _, transport := range []string{"+notcp", "+tcp"} {
			k.eventually(fmt.Sprintf("%s is %q with %s", name, want, transport), func() string {
				out, _ := run(t, k.bed, "world", "dig", "@"+serverIP, "+short", "+tries=1", transport, name)
				if strings.TrimSpace(out) == want {
					return ""
				}
				list, _ := k.clustermesh("global-dns", "list", "--context", "east")
				return fmt.Sprintf("dig prints %q, and the names are:\n%s", out, list)
			})
		}
	}
	publish := func(namespace, object, hosts string) {
		k.kubectl("-n", namespace, "annotate", object,
			"causeway.io/global-dns=true", "causeway.io/global-dns-hosts="+hosts)
	}

	k.must("install", "--context", "east", "--etcd-members", "1", "--gateway", "--address-pool", "198.19.1.8/29",
		"--global-dns-zone", "g.test", "--global-dns-skip-check", "--global-dns-resolver", "127.0.0.1",
		"--global-dns-annotation", "causeway.io/load-balancer-ips="+serverIP)
	if _, err := k.try(installedGateway, "apply", "-f", "-"); err != nil {
		t.Fatal(err)
	}
	publish("default", "gateway/web", "shop.g.test")
	resolves("shop.g.test", gatewayIP)
	const glue = "east.ns.g.test. 3600 IN A " + serverIP
	if out := k.must("global-dns", "records", "--context", "east"); !strings.Contains(out, glue) {
		t.Errorf("the records lack %q:\n%s", glue, out)
	}
	publish("default", "service/plain", "plain.g.test")
	resolves("plain.g.test", plainIP)

	if _, err := k.try(nameThief, "apply", "-f", "-"); err != nil {
		t.Fatal(err)
	}
	publish("kube-public", "service/thief", "shop.g.test,shop.example.com")
	k.eventually("the other namespace is warned", func() string {
		out := k.kubectl("-n", "kube-public", "get", "events", "--field-selector", "reason=GlobalDNS")
		if !strings.Contains(out, "namespace default has") || !strings.Contains(out, "outside the global DNS") {
			return "the Events are:\n" + out
		}
		return ""
	})
	resolves("shop.g.test", gatewayIP)
	k.auditedPermissions("east") // Nothing was denied.

	k.kubectl("annotate", "service/plain", "causeway.io/global-dns-", "causeway.io/global-dns-hosts-")
	resolves("plain.g.test", "")
	k.must("upgrade", "--context", "east", "--global-dns-zone=")
	left := k.kubectl("-n", "causeway-system", "get", "services,roles", "-o", "name")
	if strings.Contains(left, "global-dns") {
		t.Errorf("these are left:\n%s", left)
	}
}
