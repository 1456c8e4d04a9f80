package testbed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"time"

	"causeway/identity/pki"
	"causeway/internal/kinds"
	"causeway/k8s/controller"
	"causeway/k8s/install"
	"causeway/k8s/install/rbac"
	"causeway/testbed/internal/plan"
)

// partController is Causeway's controller. It runs next to the control plane.
const partController = "controller"

var errNoController = errors.New("this test-bed has no controller: start it with clustermesh testbed up --kubernetes --gateway")

// userController has only the RBAC rules of an installed controller.
var userController = pki.Request{User: install.ControllerName, Groups: []string{"causeway:controllers"}}

// AddressRange is an inclusive range of IP addresses.
type AddressRange struct{ First, Last netip.Addr }

func (r AddressRange) String() string { return r.First.String() + "-" + r.Last.String() }

// AddressPool returns the IPv4 and the IPv6 range that the cluster's controller
// assigns to LoadBalancer Services. They are on the external host's link.
func (c *ClusterState) AddressPool() (ranges []AddressRange) {
	last := plan.PoolAddresses(c.ID, plan.PoolSize)
	for i, first := range plan.PoolAddresses(c.ID, 1) {
		ranges = append(ranges, AddressRange{first, last[i]})
	}
	return ranges
}

// ControllerLog returns the path of the log of a cluster's controller.
func (b *Bed) ControllerLog(cluster string) string { return b.kube().partLog(cluster, partController) }

func (l kubeLayout) controllerKubeconfig(cluster string) string {
	return l.kubernetes(cluster, "controller.kubeconfig")
}

func (l kubeLayout) controllerSocket(cluster string) string {
	return l.path(cluster, "controller.sock")
}

// parts lists the processes on the control plane's machine, other than the
// cluster's own etcd.
func (k *KubernetesState) parts() []string {
	if k.hasController() {
		return append(controlPlane[:len(controlPlane):len(controlPlane)], partController)
	}
	return controlPlane
}

func (cr *controlPlaneRunner) controllerCommand(c *ClusterState) []string {
	ca := filepath.Join(cr.pki(c.Name), caFile)
	flags := cr.nodeAPIFlags(c)
	for _, zone := range c.Kubernetes.DNSZones {
		flags = append(flags, "--global-dns-zone="+zone)
	}
	return append([]string{
		cr.binary(), "controller", fmt.Sprintf("--gateway=%t", c.Kubernetes.Gateway),
		"--address-pool=" + joined(c.AddressPool()), fmt.Sprintf("--chained=%t", c.Chained),
		"--etcd-endpoints=https://" + plan.KVStoreEndpoint(c.KVStore.Address), "--ca=" + ca + ".crt", "--ca-key=" + ca + ".key",
		"--kubeconfig=" + cr.kube().controllerKubeconfig(c.Name),
		"--health-socket=" + cr.kube().controllerSocket(c.Name),
	}, flags...)
}

// waitController waits until the controller is ready or, if it cannot be because
// etcd or the API server is down, only until it responds.
func (cr *controlPlaneRunner) waitController(ctx context.Context, cluster string, p *Process) error {
	s, err := cr.readState()
	if err != nil {
		return err
	}
	c, err := s.cluster(cluster)
	if err != nil {
		return err
	}
	socket := cr.kube().controllerSocket(cluster)
	degraded := s.withoutAPIServer(cluster) || !c.KVStore.Process.alive()
	return waitHealthy(ctx, "controller of cluster "+
		cluster, cr.kube().partLog(cluster, partController), p, func(ctx context.Context) error {
		if err := controller.Ready(ctx, socket); !degraded || !errors.Is(err, controller.ErrNotReady) {
			return err
		}
		return nil
	})
}

// bringUpController installs the objects for the enabled features, and starts a
// cluster's controller.
func (cr *controlPlaneRunner) bringUpController(ctx context.Context, s *State, c *ClusterState) error {
	rules, err := json.Marshal(rbac.Controller(c.Kubernetes.Gateway))
	if err != nil {
		return err
	}
	if err := cr.executor.applyManifest(ctx, c.Name,
		fmt.Sprintf(controllerManifest, install.ControllerName, rules, install.DefaultNamespace)); err != nil {
		return fmt.Errorf("create the controller's RBAC objects in cluster %s: %w", c.Name, err)
	}
	if c.Kubernetes.Gateway {
		if err := cr.bringUpGateway(ctx, c); err != nil {
			return err
		}
	}
	if c.Kubernetes.NodeAPI {
		if err := cr.bringUpNodeAPI(ctx, c); err != nil {
			return err
		}
	}
	return cr.startParts(ctx, s, c, partController)
}

// bringUpGateway installs Gateway API and the gateway's own CRDs.
func (cr *controlPlaneRunner) bringUpGateway(ctx context.Context, c *ClusterState) error {
	crds := string(install.GatewayCRDs())
	for _, k := range kinds.For(kinds.Controls).Where(kinds.Kind.Owned) {
		crds = string(k.Definition()) + "\n---\n" + crds
	}
	if err := cr.executor.applyManifest(ctx, c.Name, crds); err != nil {
		return fmt.Errorf("install Gateway API in cluster %s: %w", c.Name, err)
	}
	// The GatewayClass is rejected until its CRD is established.
	for {
		err := cr.executor.applyManifest(ctx, c.Name, string(install.GatewayClasses()))
		if err == nil {
			return nil
		}
		if ctx.Err() != nil || (!strings.Contains(err.Error(), "no matches for kind") && !strings.Contains(err.Error(), "could not find")) {
			return fmt.Errorf("create the gateway classes in cluster %s: %w", c.Name, err)
		}
		time.Sleep(200 * time.Millisecond)
	}
}

func (ex executor) applyManifest(ctx context.Context, cluster, manifest string) error {
	return ex.runTool(ctx, cluster, manifest, "kubectl", "apply", "--server-side", "--validate=false",
		"--field-manager=testbed", "-f", "-")
}

const controllerManifest = `
---
apiVersion: v1
kind: Namespace
metadata: {name: %[3]s}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: %[1]s}
rules: %[2]s
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: %[1]s}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: %[1]s}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: %[1]s}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: %[1]s, namespace: %[3]s}
rules: [{apiGroups: [""], resources: [pods], verbs: [list, watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: %[1]s, namespace: %[3]s}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: %[1]s}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: %[1]s}]
`
