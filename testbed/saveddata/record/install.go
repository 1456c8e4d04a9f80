package main

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"

	"causeway/testbed/saveddata"
)

// commonFlags and installations have a value other than the default for nearly every
// option. Options that exclude each other are in different installations.
const commonFlags = `
--cluster-name=east --cluster-id=7 --image=registry.example.com/causeway/clustermesh:v1
--pod-cidr=10.244.0.0/16,fd00:10:244::/48 --service-cidr=10.96.0.0/12,fd00:10:96::/112
--etcd-storage-size=4Gi --log-level=debug --metrics-port=9964 --aliases=10.192.0.0/12
--cni-bin-dir=/home/kubernetes/bin --cni-conf-dir=/etc/kubernetes/cni
`

var installations = map[string]string{
	"cni": `
--api-server=192.0.2.1:6443 --encryption=inter-cluster --etcd-members=5 --etcd-nodes=a,b,c,d,e
--masquerade-exclude=192.0.2.0/24 --masquerade-bpf --masquerade-peers=false --big-tcp=on --mtu=1450
--routing=hybrid --allocate-node-cidrs --node-cidr-mask-size-ipv4=25 --node-cidr-mask-size-ipv6=60
--lb-algorithm=maglev --l3-interfaces=tailscale0 --ignore-external-ips --cluster-labels=area=eu,env=prod
--external-backend-cidrs=198.51.100.0/24 --policy-mode=always --policy-audit --access-log
--gateway --ingress-mode=dedicated --address-pool=192.0.2.64/28 --clusterset-dns --clusterset-dns-ip=10.96.0.53
--agent-node-selector=mesh=yes --agent-tolerations=gpu:NoSchedule --agent-resources=requests.cpu=150m
--agent-pod-labels=team=net --agent-pod-annotations=example.com/a=1 --agent-priority-class=agents
--agent-update-strategy=2 --controller-replicas=3 --controller-node-selector=role=system
--controller-tolerations=system --controller-resources=limits.memory=1Gi --controller-pod-labels=team=net
--controller-pod-annotations=example.com/c=1 --controller-priority-class=controllers
--etcd-node-selector=role=system --etcd-tolerations=system --etcd-resources=requests.memory=256Mi
--etcd-pod-labels=team=net --etcd-pod-annotations=example.com/e=1 --etcd-priority-class=stores
--image-pull-secrets=registry --pod-monitor --prometheus-rules --monitoring-labels=release=prometheus
--gossip-port=8956 --mesh-gossip-port=8957 --peering-port=8958 --etcd-client-port=8961 --etcd-peer-port=8962
--etcd-health-port=8963 --node-api-port=8966 --workload-api-port=8967 --holder-port=8968 --healthz-port=11256
--vxlan-port=4799 --wireguard-ports=52871,52872 --hubble-port=4244 --hubble-loopback-port=4245 --hubble-service
--max-addresses=600000 --max-backends=300000 --max-frontends=70000 --max-peer-entries=300000
--max-connections=500000 --max-companion-memory=2048
--flow-buffer=4096 --flow-metric-series=512 --flow-share-requests --flow-file=/var/log/causeway/flows.log
--flow-file-backups=3 --flow-file-compress --flow-file-format=causeway --flow-file-size=20
--flow-include={"verdicts":["dropped"]} --flow-otlp=otel.example.com:4317 --flow-otlp-ca-secret=otel-ca
--flow-otlp-cert-secret=otel-cert --flow-otlp-headers-secret=otel-headers
--trace-otlp=https://otel.example.com:4317 --trace-otlp-ca-secret=otel-ca --trace-sample-rate=0.5
--workload-identity --svid-ttl=30m --workload-ca-secret=workloads --svid-granularity=pod
--svid-dns-domain=cluster.local --trust-domain=east.example.org --bundle-endpoint-port=8443
--bundle-endpoint-secret=bundle --jwt-issuer=https://oidc.example.com --jwt-ttl=1m --oidc-port=8975
--csi-driver=csi.example.com --kubelet-dir=/var/lib/k0s/kubelet --tls-inspection --inspection-ca-secret=corporate
--transit=loadbalancer --transit-address=mesh.example.com:443 --transit-annotation=example.com/type=nlb
--transit-port=8970 --transit-cluster-port=8971 --transit-forward-port=8972 --transit-service-port=443
--transit-tcp-only --transit-hub --transit-proxy=https://proxy.example.com:3128 --transit-no-proxy=.example.org
--transit-proxy-secret=proxy --transit-proxy-ca-secret=proxy-ca
--global-dns-zone=global.example.com --global-dns-acme-domain=acme.example.com --global-dns-address=192.0.2.53
--global-dns-annotation=example.com/type=nlb --global-dns-peers=west --global-dns-port=8953 --global-dns-probe
--global-dns-rate-limit=100 --global-dns-resolver=192.0.2.54 --global-dns-ttl=30s
--ui --ui-agent-port=8969 --ui-allow-cidrs=192.0.2.0/24 --ui-allow-gateways --ui-allow-namespaces=ingress
--ui-base-path=/causeway --ui-trusted-proxies=192.0.2.9 --ui-user-header=X-User --ui-groups-header=X-Groups
--ui-user-prefix=sso: --ui-group-prefix=sso: --ui-observers=sre
`,
	"chained": `
--mode=chained --encryption=off --etcd-members=1 --etcd-storage-class=fast --node-credentials=false
--route-by-address --alias-pod-ips --skip-virtual-nodes --flows=false --agent-update-strategy=OnDelete
--gateway --gateway-addresses=nodes --transit=nodeport
--global-dns-zone=global.example.com --global-dns-mode=nodes --global-dns-skip-check
`,
	"issuers": `
--api-server=192.0.2.1:6443 --etcd-storage-class=fast --masquerade=false --exclusive-pod-cidrs
--flow-otlp=192.0.2.7:4317 --flow-otlp-insecure
--workload-identity --workload-ca-issuer=cert-manager:ClusterIssuer/workloads
--tls-inspection --inspection-ca-issuer=cert-manager:ClusterIssuer/inspection
`,
}

// helmValues are values that every release's chart has.
const helmValues = `clusterName: east
clusterID: 7
image: registry.example.com/causeway/clustermesh:v1
mode: chained
podCIDRs: [10.244.0.0/16, "fd00:10:244::/48"]
serviceCIDRs: [10.96.0.0/12, "fd00:10:96::/112"]
encryption: "off"
etcd: {members: 5, storageClass: fast, storageSize: 4Gi, token: saved}
`

// saveInstall saves the objects that hold an installation's options, as the CLI and
// the chart create them. The CLI's dry run prints the objects that it would apply.
func saveInstall(ctx context.Context, p program, chart, out string) error {
	if err := os.RemoveAll(out); err != nil {
		return err
	}
	kubeconfig, stop, err := serveEmptyCluster()
	if err != nil {
		return err
	}
	defer stop()

	for name, flags := range installations {
		offered := p.offered(ctx, "install", strings.Fields(commonFlags+flags)...)
		args := append([]string{"install", "--kubeconfig", kubeconfig, "--dry-run", "-o", "yaml"}, offered...)
		manifest, err := p.run(ctx, "", args...)
		if err != nil {
			return err
		}
		objects, err := saveddata.ParseObjects(manifest)
		if err != nil {
			return fmt.Errorf("the installation %s: %w", name, err)
		}
		if err := saveOptions(filepath.Join(out, name+".yaml"), objects); err != nil {
			return err
		}
		if err := writeFile(filepath.Join(out, name+".flags"), []byte(strings.Join(offered, "\n")+"\n")); err != nil {
			return err
		}
	}

	objects, err := saveddata.RenderChart(chart, []byte(helmValues))
	if err != nil {
		return fmt.Errorf("render %s: %w", chart, err)
	}
	if err := saveOptions(filepath.Join(out, "helm.yaml"), objects); err != nil {
		return err
	}
	return writeFile(filepath.Join(out, "helm.values"), []byte(helmValues))
}

// saveOptions saves the objects from which a later release reads options.
func saveOptions(file string, objects saveddata.Objects) error {
	maps.DeleteFunc(objects, func(name string, object map[string]any) bool {
		kind := object["kind"]
		hasOptions := kind == "ConfigMap" || kind == "DaemonSet" || kind == "StatefulSet"
		return !hasOptions || strings.Contains(name, "dashboard")
	})

	text, err := objects.YAML()
	if err != nil {
		return err
	}
	return writeFile(file, text)
}

const kubeconfigFormat = `apiVersion: v1
kind: Config
current-context: east
contexts: [{name: east, context: {cluster: east}}]
clusters: [{name: east, cluster: {server: %q}}]
`

// serveEmptyCluster starts an API server without objects, which is all that a dry run
// with explicit options needs. It returns a kubeconfig file.
func serveEmptyCluster() (kubeconfig string, stop func(), err error) {
	dir, err := os.MkdirTemp("", "record")
	if err != nil {
		return "", nil, err
	}
	server := httptest.NewServer(http.HandlerFunc(respondAsEmptyCluster))
	stop = func() {
		server.Close()
		os.RemoveAll(dir)
	}

	kubeconfig = filepath.Join(dir, "kubeconfig")
	if err := writeFile(kubeconfig, fmt.Appendf(nil, kubeconfigFormat, server.URL)); err != nil {
		stop()
		return "", nil, err
	}
	return kubeconfig, stop, nil
}

func respondAsEmptyCluster(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")

	// What follows the group, the version and any namespace is RESOURCE or RESOURCE/NAME.
	parts := strings.Split(strings.Trim(r.URL.Path, "/"), "/")
	prefix := 2
	if parts[0] == "apis" {
		prefix = 3
	}
	isList := len(parts) > prefix && (len(parts)-prefix)%2 == 1

	switch {
	case r.URL.Path == "/version":
		fmt.Fprint(w, `{"major": "1", "minor": "34", "gitVersion": "v1.34.0"}`)
	case isList:
		fmt.Fprint(w, `{"kind": "List", "apiVersion": "v1", "items": []}`)
	default:
		w.WriteHeader(http.StatusNotFound)
		fmt.Fprint(w, `{"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound", "code": 404}`)
	}
}
