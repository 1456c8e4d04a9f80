package testbed

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"causeway/agent"
	"causeway/identity/nodeapi"
	"causeway/identity/spiffe/svid"
	"causeway/k8s/install"
)

// hasNodeAPI reports whether agents call a controller.
func (o *Options) hasNodeAPI() bool {
	return o.Kubernetes && (o.NodeAPI || o.WorkloadIdentity || o.TLSInspection)
}

func (k *KubernetesState) hasController() bool { return k.Gateway || k.NodeAPI }

func (l layout) nodeToken(cluster, node string) string {
	return l.path(cluster, node, "kubernetes", "node-api.token")
}

// configureFeatures enables the agent's features that may use the controller.
func (ar *agentRunner) configureFeatures(cfg *agent.Config, o *Options) {
	if len(o.GlobalDNS.Zones) > 0 {
		cfg.GlobalDNS = o.GlobalDNS
		if len(o.GlobalDNS.Resolvers) == 0 {
			// Not even "global-dns check" may use the host's resolvers, which are
			// outside the test-bed.
			cfg.GlobalDNS.Resolvers = []string{"127.0.0.1"}
			cfg.GlobalDNS.SkipDelegationCheck = true
		}
	}
	if o.hasNodeAPI() {
		cfg.NodeAPI = agent.NodeAPIConfig{
			Namespace: install.DefaultNamespace, TokenFile: ar.nodeToken(cfg.Cluster.Name, cfg.Node.Name),
		}
	}
	cfg.WorkloadIdentity.Enabled = o.WorkloadIdentity
	if o.WorkloadIdentity && !o.Kubernetes {
		cfg.WorkloadIdentity.TTL = o.SVIDTTL
	}
	if o.WorkloadIdentity && o.Kubernetes {
		cfg.WorkloadIdentity.KubeletDir = ar.kubeletDir(cfg.Cluster.Name, cfg.Node.Name)
	} else if o.WorkloadIdentity && cfg.Cluster.Chained {
		cfg.WorkloadSocket.Path = ar.workloadSocket(cfg.Cluster.Name, cfg.Node.Name)
	}
	if o.credentials(cfg.Cluster.Name) != nil {
		cfg.NodeCredentials = agent.NodeCredentialsConfig{
			Enabled: true, JoinTokenFile: ar.joinToken(cfg.Cluster.Name, cfg.Node.Name),
		}
		cfg.WorkloadIdentity.TTL = ""
	}
}

// nodeAPIFlags returns the controller's flags for the node API and its features.
func (cr *controlPlaneRunner) nodeAPIFlags(c *ClusterState) (flags []string) {
	if c.Kubernetes.NodeAPI {
		flags = append(flags, "--node-api-address="+c.KVStore.Address.String())
	}
	if c.Kubernetes.WorkloadIdentity {
		flags = append(flags, "--trust-domain="+cr.trustDomain(c.Name), "--svid-ttl="+c.Kubernetes.SVIDTTL)
	}
	if c.Kubernetes.TLSInspection {
		flags = append(flags, "--tls-inspection", "--cluster="+c.Name)
	}
	return flags
}

// WorkloadSocket returns the path of a node's Workload API in chained mode without
// Kubernetes.
func (b *Bed) WorkloadSocket(cluster, node string) string { return b.workloadSocket(cluster, node) }

func (l layout) workloadSocket(cluster, node string) string {
	return l.path(cluster, node, "svid.sock")
}

// TrustDomain returns a cluster's SPIFFE trust domain.
func (b *Bed) TrustDomain(cluster string) string { return b.trustDomain(cluster) }

func (l layout) trustDomain(cluster string) string { return svid.TrustDomain(cluster, l.id) }

// bringUpNodeAPI creates the installer's objects for the node API. The bed's
// agents are not pods, so each one's token is bound to a placeholder on its node.
func (cr *controlPlaneRunner) bringUpNodeAPI(ctx context.Context, c *ClusterState) error {
	objects := install.NodeAPIObjects(install.DefaultNamespace)
	if c.Kubernetes.WorkloadIdentity {
		objects = append(objects, install.WorkloadIdentityObjects(install.DefaultNamespace)...)
		objects = append(objects, install.CSIDriverObjects()...)
	}
	if c.Kubernetes.TLSInspection {
		objects = append(objects, install.TLSInspectionObjects(install.DefaultNamespace)...)
	}
	list, err := json.Marshal(map[string]any{"apiVersion": "v1", "kind": "List", "items": objects})
	if err != nil {
		return err
	}
	manifest := "---\n" + string(list) + fmt.Sprintf(agentAccountManifest, install.AgentName, install.DefaultNamespace)
	if err := cr.executor.applyManifest(ctx, c.Name, asUsers(manifest)); err != nil {
		return fmt.Errorf("set up the node API in cluster %s: %w", c.Name, err)
	}
	for _, n := range c.Nodes {
		if err := cr.issueNodeToken(ctx, c.Name, n.Name); err != nil {
			return err
		}
	}
	return nil
}

// asUsers rewrites bindings: the bed's controller and agents authenticate to the
// API server with certificates, named like the ServiceAccounts.
func asUsers(manifest string) string {
	for _, name := range []string{install.ControllerName, install.AgentName} {
		manifest = strings.ReplaceAll(manifest,
			fmt.Sprintf(`{"kind":"ServiceAccount","name":%q,"namespace":%q}`, name, install.DefaultNamespace),
			fmt.Sprintf(`{"kind":"User","name":%q}`, name))
	}
	return manifest
}

// issueNodeToken creates a node's placeholder pod, and a token bound to it.
func (cr *controlPlaneRunner) issueNodeToken(ctx context.Context, cluster, node string) error {
	placeholder := fmt.Sprintf(placeholderManifest, install.AgentName, install.DefaultNamespace, node)
	if err := cr.executor.applyManifest(ctx, cluster, placeholder); err != nil {
		return fmt.Errorf("create the placeholder pod of %s/%s: %w", cluster, node, err)
	}
	var token, failure bytes.Buffer
	code, err := cr.executor.run(ctx, Target{Cluster: cluster}, []string{
		"kubectl", "--namespace", install.DefaultNamespace, "create", "token", install.AgentName, "--audience", nodeapi.Audience,
		"--duration=720h", "--bound-object-kind=Pod", "--bound-object-name", install.AgentName + "-" + node,
	}, Stdio{Out: &token, Err: &failure})
	if err == nil && code != 0 {
		err = fmt.Errorf("kubectl: exit code %d: %s", code, strings.TrimSpace(failure.String()))
	}
	if err != nil {
		return fmt.Errorf("issue the token of %s/%s: %w", cluster, node, err)
	}
	return writeFile(cr.nodeToken(cluster, node), token.Bytes(), 0o600)
}

const agentAccountManifest = `
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: %s, namespace: %s}
`

const placeholderManifest = `---
apiVersion: v1
kind: Pod
metadata: {name: %[1]s-%[3]s, namespace: %[2]s}
spec:
  nodeName: %[3]s
  hostNetwork: true
  serviceAccountName: %[1]s
  automountServiceAccountToken: false
  tolerations: [{operator: Exists}]
  containers: [{name: pause, image: pause}]
`
