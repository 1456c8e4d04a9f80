package install

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"causeway/internal/ports"
)

// DefaultVXLANPort is the agents' VXLAN port unless Options sets another.
const DefaultVXLANPort = ports.VXLAN

// Default UDP ports of other CNI plugins.
const (
	ianaVXLANPort       = 4789
	linuxVXLANPort      = 8472
	genevePort          = 6081
	ciliumWireGuardPort = 51871
)

// portUse is a UDP port that another CNI plugin binds on the nodes.
type portUse struct {
	port int
	user string // the plugin, and the object that shows it
}

// The first ports to try if the CNI plugin uses the default ones.
const (
	otherVXLANPort     = ports.OtherVXLAN
	otherWireGuardPort = ports.OtherWireGuard
)

// userOf returns the plugin that uses a port, or "".
func userOf(used []portUse, port int) string {
	if i := slices.IndexFunc(used, func(u portUse) bool { return u.port == port }); i >= 0 {
		return used[i].user
	}
	return ""
}

// freePort returns the first port from port on that neither a plugin nor the
// installation uses.
func (o *Options) freePort(used []portUse, port int) uint16 {
	for userOf(used, port) != "" ||
		slices.ContainsFunc(o.listeners(), func(l listener) bool { return l.port == port }) {
		port++
	}
	return uint16(port)
}

// checkPorts rejects a port that the cluster's CNI plugin uses. Only one of the
// two could bind it, so a reboot could take the node's pod network down.
func (pf preflight) checkPorts(ctx context.Context, o Options) error {
	if o.Mode != ModeChained {
		return nil
	}
	used, err := pf.detector.pluginPorts(ctx)
	if err != nil {
		return fmt.Errorf("find the CNI plugin's UDP ports at %s: %w", pf.api.host, err)
	}
	vxlan := int(cmp.Or(o.VXLANPort, DefaultVXLANPort))
	for _, u := range used {
		own := o.listeners()
		i := slices.IndexFunc(own, func(l listener) bool { return l.udp && l.port == u.port })
		switch {
		case u.port == vxlan:
			return fmt.Errorf("UDP port %d is used by %s, so Causeway cannot use it for VXLAN: "+
				"choose another, such as --vxlan-port %d",
				vxlan, u.user, o.freePort(used, otherVXLANPort))
		case i >= 0:
			return fmt.Errorf("UDP port %d is used by %s, and Causeway's agents need it too: choose another with %s",
				u.port, u.user, own[i].flag)
		}
	}
	return nil
}

// pluginPorts infers the ports of known CNI plugins from their objects.
func (det detector) pluginPorts(ctx context.Context) ([]portUse, error) {
	daemons, err := listObjects[appsv1.DaemonSet](ctx, det.api, metav1.NamespaceAll, metav1.ListOptions{})
	if err != nil && !unreadable(err) {
		return nil, err
	}
	nodes, err := listObjects[corev1.Node](ctx, det.api, "", metav1.ListOptions{})
	if err != nil && !unreadable(err) {
		return nil, err
	}
	used, err := det.calicoPorts(ctx, daemons, nodes)
	if err != nil {
		return nil, err
	}
	flannelConfig := false
	for _, d := range daemons {
		plugin, known := networks[d.Name]
		if !known {
			continue
		}
		config, err := det.pluginConfig(ctx, &d)
		if err != nil {
			return nil, err
		}
		flannelConfig = flannelConfig || config["net-conf.json"] != ""
		for _, port := range configuredPorts(d.Name, config) {
			used = append(used, portUse{port, fmt.Sprintf("%s (DaemonSet %s/%s)", plugin, d.Namespace, d.Name)})
		}
	}
	// k3s embeds Flannel, which then shows only on the Nodes.
	for _, n := range nodes {
		if !flannelConfig && n.Annotations["flannel.alpha.coreos.com/backend-type"] == "vxlan" {
			return append(used, portUse{linuxVXLANPort, "Flannel (Node " + n.Name + ")"}), nil
		}
	}
	return used, nil
}

// unreadable reports whether an object is absent or hidden from this user. An
// installer needs no access to other plugins, and gets 403 even for a kind that
// is not installed. The Nodes still show Calico's and Flannel's VXLAN.
func unreadable(err error) bool { return apierrors.IsNotFound(err) || apierrors.IsForbidden(err) }

// pluginConfig merges the ConfigMaps that configure a plugin's DaemonSet.
func (det detector) pluginConfig(ctx context.Context, d *appsv1.DaemonSet) (map[string]string, error) {
	var names []string
	if d.Name == "cilium" {
		names = append(names, "cilium-config") // Read through the API, not mounted.
	}
	for _, v := range d.Spec.Template.Spec.Volumes {
		if v.ConfigMap != nil {
			names = append(names, v.ConfigMap.Name)
		}
	}
	config := map[string]string{}
	for _, name := range names {
		m, err := getObject[corev1.ConfigMap](ctx, det.api, d.Namespace, name)
		if unreadable(err) {
			continue
		} else if err != nil {
			return nil, err
		}
		maps.Copy(config, m.Data)
	}
	return config, nil
}

// configuredPorts returns the tunnel ports of a plugin other than Calico. A
// configuration that does not parse counts as the plugin's default.
func configuredPorts(daemonSet string, config map[string]string) (ports []int) {
	switch daemonSet {
	case "kube-flannel", "kube-flannel-ds", "canal", "rke2-canal":
		var flannel struct {
			Backend struct {
				Type string
				Port int
			}
		}
		_ = yaml.Unmarshal([]byte(config["net-conf.json"]), &flannel)
		if strings.EqualFold(flannel.Backend.Type, "vxlan") {
			return []int{cmp.Or(flannel.Backend.Port, linuxVXLANPort)}
		}
	case "antrea-agent":
		var antrea struct {
			TunnelType string
			TunnelPort int
		}
		_ = yaml.Unmarshal([]byte(config["antrea-agent.conf"]), &antrea)
		if usual, udp := map[string]int{
			"": genevePort, "geneve": genevePort, "vxlan": ianaVXLANPort,
		}[antrea.TunnelType]; udp {
			return []int{cmp.Or(antrea.TunnelPort, usual)}
		}
	case "cilium":
		if config["enable-wireguard"] == "true" {
			ports = append(ports, ciliumWireGuardPort)
		}
		if config["routing-mode"] != "native" {
			port, _ := strconv.Atoi(config["tunnel-port"])
			if config["tunnel-protocol"] == "geneve" {
				port = cmp.Or(port, genevePort)
			}
			ports = append(ports, cmp.Or(port, linuxVXLANPort))
		}
	case "ovnkube-node":
		return []int{genevePort}
	case "weave-net":
		return []int{6783, 6784}
	}
	return ports
}

// calicoPorts returns Calico's VXLAN ports if it uses VXLAN. Felix prefers its
// environment to a node's FelixConfiguration, and that to the default one.
func (det detector) calicoPorts(
	ctx context.Context, daemons []appsv1.DaemonSet, nodes []corev1.Node,
) (used []portUse, err error) {
	pools, err := det.calicoObjects(ctx, "IPPool")
	if err != nil {
		return nil, err
	}
	configs, err := det.calicoObjects(ctx, "FelixConfiguration")
	if err != nil {
		return nil, err
	}
	env := map[string]string{}
	for _, d := range daemons {
		for _, container := range d.Spec.Template.Spec.Containers {
			if d.Name == "calico-node" || container.Name == "calico-node" {
				for _, e := range container.Env {
					env[strings.ToUpper(e.Name)] = strings.ToLower(e.Value)
				}
			}
		}
	}
	evidence := calicoVXLAN(pools, configs, nodes, env)
	if evidence == "" {
		return nil, nil
	}
	user := "Calico's VXLAN (" + evidence + ")"
	if port, err := strconv.Atoi(env["FELIX_VXLANPORT"]); err == nil {
		return []portUse{{port, user}}, nil
	}
	used = []portUse{{ianaVXLANPort, user}}
	for _, config := range configs {
		switch port, set, _ := unstructured.NestedInt64(config.Object, "spec", "vxlanPort"); {
		case set && config.GetName() == "default":
			used[0].port = int(port)
		case set:
			used = append(used, portUse{int(port), user})
		}
	}
	return used, nil
}

// calicoVXLAN names an object that shows Calico uses VXLAN, or returns "". The
// eBPF data plane always does, to forward NodePort traffic.
func calicoVXLAN(pools, configs []unstructured.Unstructured, nodes []corev1.Node, env map[string]string) string {
	on := func(mode string) bool {
		return strings.EqualFold(mode, "Always") || strings.EqualFold(mode, "CrossSubnet")
	}
	for _, pool := range pools {
		if mode, _, _ := unstructured.NestedString(pool.Object, "spec", "vxlanMode"); on(mode) {
			return "IPPool " + pool.GetName()
		}
	}
	for _, config := range configs {
		for _, field := range []string{"vxlanEnabled", "bpfEnabled"} {
			if enabled, _, _ := unstructured.NestedBool(config.Object, "spec", field); enabled {
				return "FelixConfiguration " + config.GetName()
			}
		}
	}
	for _, n := range nodes {
		if n.Annotations["projectcalico.org/IPv4VXLANTunnelAddr"] != "" ||
			n.Annotations["projectcalico.org/IPv6VXLANTunnelAddr"] != "" {
			return "Node " + n.Name
		}
	}
	// The pool variables only apply until a pool exists.
	initial := len(pools) == 0 && (on(env["CALICO_IPV4POOL_VXLAN"]) || on(env["CALICO_IPV6POOL_VXLAN"]))
	if initial || env["FELIX_VXLANENABLED"] == "true" || env["FELIX_BPFENABLED"] == "true" {
		return "the environment of calico-node"
	}
	return ""
}

// calicoObjects lists a kind from the first of Calico's API groups that is served.
func (det detector) calicoObjects(ctx context.Context, kind string) ([]unstructured.Unstructured, error) {
	for _, apiVersion := range []string{"crd.projectcalico.org/v1", "projectcalico.org/v3"} {
		list, err := det.api.resource(ofKind(apiVersion, kind)).List(ctx, metav1.ListOptions{})
		if err == nil {
			return list.Items, nil
		} else if !unreadable(err) {
			return nil, err
		}
	}
	return nil, nil
}
