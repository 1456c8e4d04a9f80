package e2e

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/installopt"
	"causeway/k8s/install"
	"causeway/k8s/install/progress"
	"causeway/testbed"
)

// More Services for the pods of kubeShop, and an Ingress.
const leavingServices = `
apiVersion: v1
kind: Service
metadata:
  name: mirrored
  annotations: {service.cilium.io/global: "true", service.cilium.io/global-sync-endpoint-slices: "true"}
spec: {selector: {app: shop}, ports: [{port: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: headless, annotations: {service.cilium.io/global: "true"}}
spec: {clusterIP: None, selector: {app: shop}, ports: [{port: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: proxied, annotations: {service.cilium.io/global: "true", service.cilium.io/lb-l7: enabled}}
spec: {selector: {app: shop}, ports: [{port: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: remote, annotations: {service.cilium.io/global: "true", service.cilium.io/affinity: remote}}
spec: {selector: {app: shop}, ports: [{port: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: warned, annotations: {service.cilium.io/globl: "true"}}
spec: {type: LoadBalancer, selector: {app: shop}, ports: [{port: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec: {ingressClassName: causeway, defaultBackend: {service: {name: shop, port: {number: 80}}}}
`

// What another implementation of MCS-API would create.
const foreignImport = `
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceImport
metadata: {name: foreign, annotations: {multicluster.kubernetes.io/derived-service: derived-0a1b2c3d4e}}
spec: {type: Headless, ports: []}
---
apiVersion: v1
kind: Service
metadata: {name: derived-0a1b2c3d4e, labels: {multicluster.kubernetes.io/service-name: foreign}}
spec: {clusterIP: None}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: foreign
  labels: {multicluster.kubernetes.io/source-cluster: north, endpointslice.kubernetes.io/managed-by: example.com}
addressType: IPv4
endpoints: []
`

const shopExport = "{apiVersion: multicluster.x-k8s.io/v1beta1, kind: ServiceExport, metadata: {name: shop}}"

// East is installed by the CLI, in a namespace that the user has created, and west
// by Helm. Each is uninstalled while its pods call Services of both clusters.
func TestKubernetesUninstallUnderTraffic(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Helm(t, 4)
	parallel(t)
	k := ownKubernetes(t, testbed.Options{Nodes: 2, Bare: true, Network: testbed.NetworkChained})
	m := k.mesh("leaving", 2, 1)
	run := func(name string, test func(m *kubeMesh)) {
		t.Run(name, func(t *testing.T) { test(&kubeMesh{kube: &kube{T: t, bed: k.bed}, namespace: m.namespace}) })
	}
	k.kubectl("--context", "east", "create", "namespace", install.DefaultNamespace)
	k.kubectl("--context", "east", "-n", install.DefaultNamespace, "create", "secret", "generic", "registry")
	before := map[string]map[string]string{}
	for _, c := range []string{"east", "west"} {
		m.withManifest(c, leavingServices, "create")
		// The test-bed has applied the CRDs, but cluster DNS needs only MCS-API's.
		for crd := range strings.FieldsSeq(m.in(c, "get", "crds", "-o", "name")) {
			if strings.HasSuffix(crd, ".causeway.io") || strings.HasSuffix(crd, ".cilium.io") {
				m.in(c, "delete", crd)
			}
		}
		before[c] = k.allObjects(c)
	}
	const values = "clusterName: west\nmode: chained\netcd: {members: 1}\ncontroller: {replicas: 1}\n"
	k.helm(4, "west").install(values)
	k.must("install", "--context", "east", "--mode=chained", "--etcd-members=1", "--controller-replicas=1",
		"--gateway", "--address-pool=172.29.1.200-172.29.1.210")
	k.must("connect", "--context", "east", "--to", "west")
	for c := range before {
		m.withManifest(c, shopExport, "create")
		m.withManifest(c, foreignImport, "create")
	}

	run("wrong CIDRs", func(m *kubeMesh) {
		for command, want := range map[string]string{
			"install --pod-cidr=10.1.0.0/16":                        "does not contain the pod CIDR fd00:",
			"upgrade --dry-run --pod-cidr=10.244.0.0/16":            "does not contain the pod CIDR 10.1.",
			"upgrade --dry-run -o yaml --service-cidr=10.96.0.0/12": "Services use 100.64.",
		} {
			out, err := m.clustermesh(append(strings.Fields(command), "--context=east")...)
			if err == nil || !strings.Contains(out, want) || strings.Contains(out, progress.Configured) {
				m.Errorf("%s: got %v, want only %q:\n%s", command, err, want, out)
			}
		}
		// This also leaves a failed hook for the purge.
		out := m.helm(4, "west").rejects("upgrade", values+"podCIDRs: [10.244.0.0/16]")
		if !strings.Contains(out, "does not contain the pod CIDR") {
			m.Error(out)
		}
	})
	run("CLI, interrupted", func(m *kubeMesh) {
		m.in("east", "wait", "--for=jsonpath={.status.loadBalancer.ingress}", "ingress/shop", "service/warned", inTime)
		m.uninstallUnderTraffic("east", func() {
			m.killUninstall("east", "DaemonSet "+install.DefaultNamespace+"/"+install.AgentName)
			if out, _ := m.clustermesh("install", "--context=east", "--dry-run"); !strings.Contains(out, "has not finished") {
				m.Errorf("an install during the uninstall:\n%s", out)
			}
			m.must("uninstall", "--context", "east", "--yes")
		})
		for _, node := range []string{"node1", "node2"} {
			if left := m.leftOn(node); !slices.Equal(left, []string{"bin/causeway-cni"}) {
				m.Errorf("left on %s: %q", node, left)
			}
		}
	})
	k.must("install", "--context", "east")
	run("Helm", func(m *kubeMesh) {
		m.uninstallUnderTraffic("west", func() { m.Log(m.helm(4, "west").uninstall()) })
	})
	run("an agent that rejects its configuration", func(m *kubeMesh) {
		out, err := m.clustermesh("upgrade", "--context=east", "--check=false", "--pod-cidr=10.1.0.0/16", "--timeout=4m")
		if err == nil || !regexp.MustCompile("keeps failing.*cluster.podCIDRs").MatchString(out) {
			m.Errorf("got %v:\n%s", err, out)
		}
	})
	for c := range before {
		run("purge of "+c, func(m *kubeMesh) {
			m.withManifest(c, foreignImport+"---\n"+shopExport, "delete")
			m.killUninstall(c, "CustomResourceDefinition agentqueries.causeway.io", "--purge")
			m.must("uninstall", "--context", c, "--yes", "--purge")
			// Kubernetes deletes a provisioned volume only after its claim.
			m.eventually("the cluster is as before the installation", func() string {
				return strings.Join(traces(before[c], m.allObjects(c)), "\n")
			})
		})
	}
}

func (m *kubeMesh) withManifest(cluster, manifest, verb string) {
	m.Helper()
	if _, err := m.try(manifest, "--context", cluster, "-n", m.namespace, verb, "-f", "-"); err != nil {
		m.Fatal(err)
	}
}

// killUninstall kills an uninstall as soon as it reports an object.
func (k *kube) killUninstall(cluster, object string, flags ...string) {
	k.Helper()
	cmd := exec.CommandContext(k.Context(), k.bed.Internals().Binary(),
		append([]string{"uninstall", "--yes", "-o", "wide", "--context", cluster}, flags...)...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+k.bed.Kubeconfig())
	out, err := cmd.StdoutPipe()
	cmd.Stderr = cmd.Stdout
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		k.Fatal(err)
	}
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	for lines := bufio.NewScanner(out); lines.Scan(); {
		k.Log(lines.Text())
		if strings.HasSuffix(lines.Text(), object) {
			return
		}
	}
	k.Fatalf("the uninstall has not reported %s", object)
}

// uninstallUnderTraffic calls each kind of Service, on new and on persistent
// connections, until the cluster has worked without Causeway.
func (m *kubeMesh) uninstallUnderTraffic(cluster string, uninstall func()) {
	m.waitAnswers(cluster, slices.Concat(m.pods("east"), m.pods("west"))...)
	m.awaitOutput(func() (string, error) {
		return m.in(cluster, "get", "endpointslices", "-l", "endpointslice.kubernetes.io/managed-by=causeway.io"), nil
	}, "mirrored-", "headless-", "derived-")
	m.in(cluster, "wait", "--for=condition=Ready", "serviceexport/shop", inTime)
	loads := []string{"mirrored", "remote-persistent", "headless", "proxied", "proxied-persistent"}
	pod := "apiVersion: v1\nkind: Pod\nmetadata: {name: load}\nspec:\n  restartPolicy: Never\n  containers:\n"
	for _, name := range loads {
		service, persistent := strings.CutSuffix(name, "-persistent")
		pod += fmt.Sprintf("  - {name: %s, image: causeway/clustermesh, args: [testbed, load, -ojson, --rate=10, "+
			"--duration=1h, --timeout=15s, '--url=http://%s:8080/hostname', --new-connections=%t]}\n",
			name, service, !persistent)
	}
	m.withManifest(cluster, pod, "create")
	defer m.withManifest(cluster, pod, "delete")
	m.in(cluster, "wait", "--for=condition=Ready", "pod/load", inTime)
	uninstall()
	m.waitAnswers(cluster, m.pods(cluster)...)
	for _, name := range loads {
		// The shell may be killed with its container.
		_, _ = m.try("", "--context", cluster, "-n", m.namespace, "exec", "load", "-c", name, "--", "sh", "-c", "kill -TERM 1")
		var r testbed.LoadResult
		m.eventually("the result of "+name, func() string {
			log := m.in(cluster, "logs", "load", "-c", name)
			if err := json.NewDecoder(strings.NewReader(log)).Decode(&r); err != nil {
				return fmt.Sprint(err, log)
			}
			return ""
		})
		m.wantAllAnswered(name, &r, 10, 30*time.Second)
	}
	m.withManifest(cluster, foreignImport, "get")
	left := m.in(cluster, "get", "endpointslices,services,serviceimports,serviceexports,ingresses", "-o", "yaml")
	if trace := regexp.MustCompile(`causeway\.io|derived-\w{16}|type: Ready|172\.29\.1\.2`).FindString(left); trace != "" {
		m.Errorf("%q is left in:\n%s", trace, left)
	}
}

// allObjects returns every object that the API server can list, as JSON by kind
// and name.
func (k *kube) allObjects(cluster string) map[string]string {
	k.Helper()
	resources := strings.Fields(k.kubectl("--context", cluster, "api-resources", "--verbs=list,watch", "-o", "name"))
	var list struct{ Items []json.RawMessage }
	err := json.Unmarshal([]byte(k.kubectl("--context", cluster, "get", strings.Join(resources, ","), "-A", "-o", "json",
		"--show-managed-fields")), &list)
	all := map[string]string{}
	for _, item := range list.Items {
		var o struct {
			Kind     string
			Metadata struct{ Namespace, Name string }
		}
		err = errors.Join(err, json.Unmarshal(item, &o))
		all[o.Kind+" "+o.Metadata.Namespace+"/"+o.Metadata.Name] = strings.Join(strings.Fields(string(item)), " ")
	}
	if err != nil || all["Service default/kubernetes"] == "" {
		k.Fatalf("%d objects: %v", len(all), err)
	}
	return all
}

// traces describes the objects that have gone, are new, or have gained a mention of
// Causeway. Kubernetes itself adds Events and the endpoints of Services.
func traces(before, after map[string]string) (found []string) {
	ours := regexp.MustCompile(`(?i)causeway|derived-\w{16}`)
	volatile := regexp.MustCompile(`^(Event|Endpoints|EndpointSlice) `)
	mentions := func(text string) int {
		return len(ours.FindAllString(strings.ReplaceAll(text, installopt.DefaultImage, ""), -1)) // The load runs that image.
	}
	for name, text := range after {
		if (before[name] == "" && !volatile.MatchString(name)) || mentions(text) > mentions(before[name]) {
			found = append(found, "left: "+name+": "+text[:min(len(text), 2000)])
		}
	}
	for name := range before {
		if after[name] == "" && !volatile.MatchString(name) {
			found = append(found, "deleted: "+name)
		}
	}
	return found
}
